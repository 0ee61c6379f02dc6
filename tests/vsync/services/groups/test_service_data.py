"""The group service: data of members, and watchers."""

from __future__ import annotations

import pytest

from tests.vsync.group_bus import Bus
from vsync.errors import Backpressure
from vsync.service import Credentials
from vsync.services.groups import DATA_LIMIT, GROUP_DATA_LIMIT

WATCHER = 9


@pytest.fixture
def bus():
    """Two nodes, each with session 7, and with a watcher of group g."""
    bus = Bus(2)
    bus.view({1, 2})
    for port in bus.ports.values():
        for session in (7, WATCHER):
            port.service.open(session, Credentials(1, 0, 0, "prog"), 0)
        port.do(WATCHER, "watch", group="g", watch=1)
    return bus


def seen(port, session=WATCHER):
    """The data in each view."""
    return [[p.get("data") for p in view["members"]] for to, _, view in port.pushes if to == session]


def deliver_one(bus):
    bus.queue, later = bus.queue[:1], bus.queue[1:]
    bus.run()
    bus.queue = later


def test_a_watcher_gets_the_views_of_a_member_and_no_message(bus):
    one, two = bus.ports.values()
    one.do(7, "join_with", group="g", data=b"one")
    two.do(7, "join", group="g")
    bus.run()
    assert seen(one, 7) == [[b"one"], [b"one", None]]
    one.do(7, "send", group="g", data=b"message")
    bus.run()
    assert seen(one) == seen(two) == [[], [b"one"], [b"one", None]]


def test_a_watch_ends_by_request_or_with_its_session(bus):
    one, two = bus.ports.values()
    one.do(WATCHER, "unwatch", group="g", watch=1)
    two.service.close(WATCHER, 0)
    one.do(7, "join", group="g")
    bus.run()
    assert seen(one) == seen(two) == [[]]


@pytest.mark.parametrize("again", range(5))
@pytest.mark.parametrize("before", range(5))
def test_data_come_with_the_member_wherever_merges_fall(bus, before, again):
    bus.view({1}, {2})
    for session in (7, 8):
        bus.ports[1].do(session, "join_with", group="g", data=b"%d" % session)
    for count in (before, again):
        for _ in range(count):
            deliver_one(bus)
        bus.view({1}, {2})
        bus.view({1, 2})
    bus.run()
    for port in bus.ports.values():
        assert seen(port)[-1] == [b"7", b"8"]
        assert not any(None in view for view in seen(port))


def test_data_that_changed_while_only_one_side_knew_of_a_division(bus):
    one, two = bus.ports.values()
    one.do(7, "join_with", group="g", data=b"old")
    bus.run()
    bus.view({1})
    one.do(7, "leave", group="g")
    bus.run()
    one.do(7, "join_with", group="g", data=b"new")
    bus.run()
    bus.view({1, 2})
    bus.run()
    assert seen(two)[-1] == [b"new"]


def test_the_data_of_a_refused_join_do_not_stick(bus):
    one, two = bus.ports.values()
    submit = one.submit

    def room_for_one(payload, **how):
        if bus.queue:
            raise Backpressure("full")
        submit(payload, **how)

    one.submit = room_for_one
    one.do(7, "join_with", group="g", data=b"refused")
    assert one.answers[-1] == (1, "backpressure")
    one.submit = submit
    one.do(7, "join", group="g")
    bus.run()
    assert seen(two) == [[], [None]]


def test_limits_of_data(bus):
    one = bus.ports[1]
    one.answers.clear()
    for data in (bytes(DATA_LIMIT + 1), 5):
        one.do(7, "join_with", group="g", data=data)
    for session in range(GROUP_DATA_LIMIT // DATA_LIMIT + 1):
        one.do(100 + session, "join_with", group="g", data=bytes(DATA_LIMIT))
    assert [code for _, code in one.answers] == ["invalid", "invalid", "too_many"]
