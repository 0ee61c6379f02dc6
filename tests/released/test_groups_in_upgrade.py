"""Groups and a replicated dictionary while a cluster of a release is upgraded node by node."""

from __future__ import annotations

import pytest

import vsync
from tests.released.cluster import LIMIT_S, NAMES, last_release

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]


def next_message(group):
    while not isinstance(event := group.receive(LIMIT_S), vsync.Message):
        pass
    return event


def test_members_hear_each_other_and_no_write_is_lost(fresh, old, today):
    for name in NAMES:
        fresh.start(name, old)
    fresh.together()
    clients = {name: vsync.connect(fresh.url(name)) for name in NAMES}
    groups = {name: client.join("g", name) for name, client in clients.items()}
    shared = {name: vsync.ReplicatedDict(client, "d") for name, client in clients.items()}
    shared["a"].set("before", True, timeout=LIMIT_S)
    written = {"before": True}
    assert all(each.copy(timeout=LIMIT_S) == written for each in shared.values())
    for name in NAMES:
        fresh.leave(name)
        fresh.start(name, today)
        fresh.together()
        clients[name] = vsync.connect(fresh.url(name))
        groups[name] = clients[name].join("g", name)
        first = groups[name].receive(LIMIT_S)
        assert [member.data.decode() for member in first.members] == list(NAMES)
        groups[name].send(name.encode() * (1 << 20), order="safe", wait=True)
        for group in groups.values():
            assert next_message(group).data == name.encode() * (1 << 20)
            assert [member.data.decode() for member in group.view.members] == list(NAMES)
        shared[name] = vsync.ReplicatedDict(clients[name], "d")
        shared[name].set(name, True, timeout=LIMIT_S)
        written[name] = True
        assert all(each.copy(timeout=LIMIT_S) == written for each in shared.values())
    for client in clients.values():
        client.close()


def test_a_member_at_a_new_node_gets_one_merged_view_beside_old_nodes(fresh, old, today):
    for name in NAMES:
        fresh.start(name, old if name != "c" else today)
    fresh.together()
    with vsync.connect(fresh.url("a")) as a, vsync.connect(fresh.url("c")) as c:  # b never has a member
        theirs, ours = a.join("g"), c.join("g")
        with fresh.paused("c"):
            fresh.together("ab")
        while len((view := ours.receive(LIMIT_S)).members) == 2:
            pass
        while len(view.members) < 2:
            assert not view.primary
            view = ours.receive(LIMIT_S)
        assert [part.members for part in view.parts] == [(theirs.me,), (ours.me,)]
        ours.send(b"hello")
        assert next_message(theirs).sender == ours.me
