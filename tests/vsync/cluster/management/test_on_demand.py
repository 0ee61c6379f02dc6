"""What the ring's thread tells the management about views, and the status that results."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.vsync.key_stores import STORED, WITH_AUTOPILOT, managed_list, standing
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.management.adoption import first_store
from vsync.cluster.management.autopilot import environment
from vsync.cluster.management.on_demand import OnDemand
from vsync.quorum.due_votes import Due
from vsync.quorum.node_changes import Change
from vsync.types.views import NO_RING, Entry, Member, QuorumResult, RingId, View

STORE = replace(WITH_AUTOPILOT, node_pem=first_store(WITH_AUTOPILOT.keys).node_pem)


def management_of(path, store, now=None):
    """The node has no cluster key, so no follower runs. It thus misses every view, as it does while it waits."""
    folder = Folder(path)
    folder.write(STORED._replace(store=store))
    return OnDemand(SimpleNamespace(id=1, keys=SimpleNamespace(key=None), standing_on_ring=lambda: now), folder)


def view(nodes, primary=True):
    members = tuple(Member(node, 1) for node in nodes)
    entries = {each.node: Entry(each, NO_RING, 1, {}) for each in members}
    return View(RingId(9, 1), members, (), (), QuorumResult(primary), False, "", entries)


@pytest.mark.parametrize("between", [view((1, 2, 3, 4)), view((1,), primary=False)], ids=["return", "no quorum"])
def test_a_view_that_the_follower_misses_restarts_the_time_until_a_removal(tmp_path, monkeypatch, between):
    nodes, on_demand = managed_list(1, 1, 1, 1), management_of(tmp_path, STORE)

    def set_clock(ms):
        monkeypatch.setattr(environment, "boot_us", lambda: 1000 * ms)

    def change_at(ms):
        set_clock(ms)
        draft = on_demand._load().duties._next_duty(standing(nodes, 4), STORE)
        return draft and draft.beside

    for ms, each in ((0, view((1, 2, 3))), (100, between), (200, view((1, 2, 3)))):
        set_clock(ms)
        on_demand.view(each, nodes)
    due_at = 200 + STORE.autopilot.remove_after_ms
    assert [change_at(due_at - 1), change_at(due_at)] == [None, Change("remove", 4)]


@pytest.mark.parametrize(
    ("votes", "present", "is_settled"),
    [
        ((1, 1, 1, 0, 0), (1, 2, 4), False),
        ((1, 1, 1, 0, 0), (1, 2), True),
        ((1, 1, 1, 0, 0), (1, 2, 4, 5), False),
        ((1, 1, 1, 0, 0), (1, 2, 3, 4, 5), False),
        ((1, 0, 0), (1, 2, 3), False),
    ],
)
def test_the_votes_have_settled_when_none_can_change_in_this_view(tmp_path, votes, present, is_settled):
    """``vsync start``, ``join`` and ``leave`` wait until the votes have settled."""
    due = tuple(Due(node, 1, 0, 1) for node, count in enumerate(votes, 1) if not count)
    now = standing(managed_list(*votes))._replace(present=present)
    on_demand = management_of(tmp_path, replace(STORE, due=due), now)
    on_demand.view(view(present), managed_list(*votes))
    assert on_demand.status()["key_store"]["votes_settled"] == is_settled
