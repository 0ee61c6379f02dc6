"""What views say of the processes that have left."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.groups.rules import GroupRules, payload
from tests.mutation import fails_with, reverted
from tests.vsync.group_bus import Bus
from vsync import Message, View
from vsync.services.groups.table import Table


@pytest.fixture
def bus():
    bus = Bus(2)
    bus.view({1, 2})
    for port in bus.ports.values():
        port.do(7, "join_with", group="g", data=b"address")
    bus.settle()
    return bus


def events(port, session):
    kinds = {"view": View, "message": Message}
    return [kinds[kind]._from_dict(data) for to, kind, data in port.pushes if to == session and kind in kinds]


@fails_with(reverted(Table._push_view, "group.lost and", "False and"))
def test_a_transitional_first_view_names_the_senders_that_are_lost(bus):
    one, two = bus.ports.values()
    one.do(8, "watch", group="g", watch=1)
    one.do(8, "join", group="g")
    two.do(7, "send", group="g", data=payload("two", 1, False))
    one.service.view(replace(one.view, members=(one.me,), transitional=True), 0)
    bus.settle()
    view, message = events(one, 8)
    rules = GroupRules("g")
    for event in (view, message):
        rules.read(rules.reader(view.joined[0]), event)
    assert (view.left, view.left[0].reason) == ((message.sender,), "nodedown")
    assert events(one, 7)[-2].left == ()
    assert sum(len(data["left"]) for _, kind, data in one.pushes if kind == "watched") == 1


def test_a_process_that_has_left_equals_the_former_member(bus):
    bus.ports[2].do(7, "leave", group="g")
    bus.settle()
    *_, before, after = events(bus.ports[1], 7)
    assert set(before.members) - set(after.members) == set(after.left) == set(before.joined)
    assert (before.joined[0].reason, after.left[0].reason) == ("join", "leave")
