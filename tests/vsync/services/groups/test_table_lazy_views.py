"""The members of a state are told of each other only when they differ, or send a message."""

from __future__ import annotations

from types import SimpleNamespace

import msgpack
import pytest

from tests.vsync.group_bus import Bus
from vsync import Process, View
from vsync.client.inbox import ViewChange
from vsync.replicas.link import NOWHERE, Link, member_data
from vsync.types.views import MEMBER_DATA

LAZY = member_data(2, None)
OF_0_7_0 = MEMBER_DATA + msgpack.packb((2, None, ()))


@pytest.fixture
def bus():
    """Session 7 of each node is a lazy member."""
    bus = Bus(2)
    bus.view({1, 2})
    for node in bus.ports:
        join(bus, node, 7)
    return bus


def join(bus, node, session, data=LAZY):
    bus.ports[node].do(session, "join_with", group="g", data=data, changes=True)
    bus.settle()


def views(bus, node, session=7) -> list[View]:
    changes = [None]
    for to, kind, data in bus.ports[node].pushes:
        if (to, kind) == (session, "view"):
            changes.append(ViewChange(data, changes[-1]))
    return [change.view() for change in changes[1:]]


def sizes(bus, node, session=7):
    return [len(view.members) for view in views(bus, node, session)]


def peers(bus, node, session=7):
    """Return the versions of the members that the library knows of."""
    link = Link(SimpleNamespace(me=Process(node, session, "")), None, b"", None)
    for view in views(bus, node, session):
        link.on_view(view)
    return {key: peer.version for key, peer in link.peers.items()} if link.knows_peers else None


def test_equal_members_and_commands_come_and_go_unseen(bus):
    one = bus.ports[1]
    for session, data in ((8, LAZY), (9, None)):
        join(bus, 1, session, data)
    one.do(8, "leave", rid=5, group="g")
    one.service.close(9, 0)
    bus.settle()
    (first,) = views(bus, 1)
    assert (first.members, [each.session for each in first.joined], first.primary) == ((), [7], True)
    assert (peers(bus, 1), sizes(bus, 1, 9)[0], one.answers[-1]) == (None, 4, (5, {}))
    assert list(one.service.table.get("g").lazy) == [7]


def test_a_lazy_member_gets_both_views_of_each_change_of_the_ring(bus):
    bus.view({1}, {2})
    bus.settle()
    assert [(view.transitional, view.members) for view in views(bus, 1)[1:]] == [(True, ()), (False, ())]
    assert len({view.id for view in views(bus, 1)}) == 3


@pytest.mark.parametrize(
    ("data", "version"), [(member_data(1, None), 1), (member_data(2, ("", NOWHERE, 0, False)), 2), (OF_0_7_0, 2)]
)
def test_a_member_with_other_data_shows_all_members_to_all(bus, data, version):
    join(bus, 2, 8, data)
    assert (peers(bus, 1), peers(bus, 2, 8)) == ({(2, 7): 2, (2, 8): version}, {(1, 7): 2, (2, 7): 2})
    join(bus, 1, 9)
    bus.ports[2].do(8, "leave", group="g")
    bus.settle()
    assert (sizes(bus, 1), sizes(bus, 1, 9)) == ([0, 3, 4, 3], [4, 3])
    assert peers(bus, 1) == {(2, 7): 2, (1, 9): 2}
    join(bus, 1, 10)
    assert (sizes(bus, 1, 10), peers(bus, 1)[1, 10]) == ([0], 2)


def test_a_merge_shows_a_member_with_other_data(bus):
    bus.view({1}, {2})
    bus.settle()
    join(bus, 2, 8, member_data(1, None))
    assert peers(bus, 1) is None
    bus.view({1, 2})
    bus.settle()
    assert peers(bus, 1) == {(2, 7): 2, (2, 8): 1}
    assert (views(bus, 1)[-1].ring, views(bus, 1)[-1].transitional) == (str(bus.rings[1]), False)


def test_the_whole_view_comes_before_a_message(bus):
    bus.ports[2].do(7, "send", group="g", data=b"hint")
    bus.settle()
    for node, port in bus.ports.items():
        assert [kind for _, kind, _ in port.pushes] == ["view", "view", "message"]
        assert peers(bus, node) == {(3 - node, 7): 2}


@pytest.mark.parametrize("data", [OF_0_7_0, member_data(2, ("", NOWHERE, 0, False)), LAZY[1:]])
def test_equal_members_that_have_not_asked_get_all_views(data):
    bus = Bus(1)
    bus.view({1})
    for session in (7, 8):
        join(bus, 1, session, data)
    assert sizes(bus, 1) == [1, 2]
