"""Many groups and many members: no input of a node does more than a portion, and each group keeps its order."""

from __future__ import annotations

import pytest

from tests.vsync.group_bus import Bus, packed
from vsync.client.events import View
from vsync.client.inbox import ViewChange
from vsync.services.groups import deferred_work
from vsync.services.groups import service as listing
from vsync.services.groups.service import BEHIND
from vsync.services.groups.table import STEP

MANY = 1000
LAST = f"g{MANY - 1}"
MOST = deferred_work.PORTION + 2 * STEP


@pytest.fixture
def bus():
    """Session 7 of two nodes is in many groups."""
    bus = Bus(2)
    bus.view({1, 2})
    for port in bus.ports.values():
        for number in range(MANY):
            port.do(7, "join", group=f"g{number}")
    settle(bus)
    return bus


def settle(bus):
    bus.settle()
    for port in bus.ports.values():
        port.pushes.clear()
        port.answers.clear()


def crowd(count, **how):
    """One node with so many members of group g."""
    bus = Bus(1)
    bus.view({1})
    for session in range(count):
        bus.ports[1].do(session, "join", group="g", **how)
    bus.settle()
    return bus, bus.ports[1]


def portions(port):
    """The pushes so far, and those of each portion that follows."""
    counts = [len(port.pushes)]
    while due := port.service.next_deadline():
        port.service.fire(due)
        counts.append(len(port.pushes) - sum(counts))
    return counts


@pytest.mark.parametrize("reason", ["nodedown", "nodeup", "procdown"])
@pytest.mark.long(except_every=3)
def test_what_concerns_all_groups_is_done_in_portions(bus, reason):
    one, two = bus.ports.values()
    if reason == "procdown":
        two.service.close(7, 0)
    else:
        bus.view({1}, {2})
    if reason == "nodeup":
        settle(bus)
        bus.view({1, 2})
    bus.run()
    assert max(portions(one)) <= MOST
    assert [line.split()[1] for line in one.story(7)] == [reason] * MANY


def test_a_message_follows_the_views_of_its_group_and_waits_for_no_other(bus):
    one, two = bus.ports.values()
    bus.view({1}, {2})
    two.do(7, "send", group=LAST, data=b"hello")
    bus.view({1, 2})
    bus.run()
    one.service.fire(one.service.next_deadline())
    assert len(one.pushes) <= MOST
    one.pushes = [push for push in one.pushes if push[2]["group"] == LAST]
    assert one.story(7) == ["-2 nodedown", "+2 nodeup", "2:hello"]


def test_a_node_that_is_behind_lists_its_processes_as_of_the_merge(bus):
    one, two = bus.ports.values()
    bus.view({1}, {2})
    two.service.close(7, 0)
    two.do(8, "join", group=LAST)
    bus.run()
    assert not two.answers
    bus.view({1, 2})
    bus.settle()
    groups = one.service.status()
    assert groups == two.service.status()
    assert [(name, p["session"]) for name in groups for p in groups[name] if p["node"] == 2] == [(LAST, 8)]


def test_the_end_of_a_session_concerns_only_its_groups(bus):
    one = bus.ports[1]
    one.do(8, "join", group=LAST)
    settle(bus)
    one.service.close(8, 0)
    bus.run()
    assert set(one.service.backlog.queues) <= {LAST}


def test_nothing_stays_behind(bus):
    for port in bus.ports.values():
        port.do(7, "watch", group="empty", watch=1)
        port.do(7, "join_with", group="late", data=b"x")
        port.service.close(7, 0)
    bus.settle()
    for service in (port.service for port in bus.ports.values()):
        assert service.table.groups == service.clients.by_session == service.clients.joining_data == {}
        assert service.backlog.bytes == 0


def test_a_listing_comes_in_portions_and_pages(bus, monkeypatch):
    monkeypatch.setattr(listing, "MAX_BYTES", 50_000)
    one = bus.ports[1]
    one.do(7, "ls")
    assert not one.answers
    bus.settle()
    one.do(7, "ls", after=max(one.answers[0][1]["groups"]))
    bus.settle()
    (_, first), (_, second) = one.answers
    assert (first["more"], second["more"]) == (True, False)
    assert [*first["groups"].items(), *second["groups"].items()] == list(one.service.status().items())


@pytest.mark.parametrize("count", [20, 200])
def test_a_join_costs_one_row_for_each_member(count):
    bus, port = crowd(count, changes=True)
    settle(bus)
    port.do(count, "join", group="g", changes=True)
    bus.settle()
    assert sum(len(view.get("members", ())) + len(view["joined"]) for *_, view in port.pushes) == 2 * (count + 1)


def test_changes_give_the_views_that_other_clients_get_whole():
    bus = Bus(2)
    bus.view({1, 2})
    one, two = bus.ports.values()
    two.do(1, "watch", group="g", watch=1)
    two.do(2, "watch", group="g", watch=1, changes=True)
    for port, session in ((two, 9), (one, 8), (two, 5), (one, 3)):
        port.do(session, "join_with", group="g", data=b"%d" % session)
    for parts in ([{1}, {2}], [{1, 2}]):
        bus.settle()
        bus.view(*parts)
    two.do(5, "leave", group="g")
    bus.settle()
    changes = [None]
    for data in (data for session, _, data in two.pushes if session == 2):
        changes.append(ViewChange(data, changes[-1]))
    whole = [View._from_dict(data) for session, _, data in two.pushes if session == 1]
    assert [change.view() for change in changes[1::2]] == whole[::2]  # also if the reader misses some


def test_messages_to_many_members_go_in_portions_and_slow_their_sender():
    bus, port = crowd(50)
    settle(bus)
    texts = [str(number) for number in range(2 * BEHIND)]
    for text in texts:
        port.do(0, "send", group="g", data=text.encode())
    bus.run()
    port.do(0, "sends", 2, group="g", batch=packed(b"x"))
    assert (2, {}) not in port.answers
    assert max(portions(port)) <= MOST
    assert (2, {}) in port.answers
    assert port.story(49) == [f"1:{text}" for text in texts]


def test_deferred_messages_take_limited_memory(monkeypatch):
    monkeypatch.setattr(deferred_work, "MAX_BYTES", 20_000)
    bus, port = crowd(50)
    settle(bus)
    for _ in range(100):
        port.do(0, "send", group="g", data=b"x" * 1000)
    bus.run()
    assert 0 < port.service.backlog.bytes <= 20_000
    bus.settle()
    assert len(port.pushes) == 50 * 100
