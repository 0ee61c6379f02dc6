"""Requests with ``one_of``: their client gets one lock, and need not run for the others to be free."""

import pytest

from dlm.protocol.modes import EX
from dlm.table.turn_budget import ITEM_COST
from tests.dlm.bus import LEASE, Bus
from tests.dlm.told import Told

NAMES = [b"p0", b"p1", b"p2", b"p3"]


def free_names(bus):
    tries = [bus.lock(3, name, EX, noqueue=True)[0] for name in NAMES]
    bus.run()
    return sum(map(bus.granted, tries))


@pytest.mark.parametrize("together", [True, False])
def test_one_is_granted_when_all_become_free(together):
    bus = Bus(3)
    held = [bus.lock(1, name)[1] for name in NAMES]
    bus.run()
    asked = [bus.lock(2, name, one_of=7)[0] for name in NAMES]
    bus.run()
    for h in held:
        bus.call(1, "unlock", h=h)
        if not together:
            bus.run()
    bus.run()
    assert bus.granted(asked[0])
    assert [bus.result(rid) for rid in asked[1:]] == 3 * ["canceled"]
    assert free_names(bus) == 3


def test_a_request_that_arrives_after_the_grant_gets_nothing():
    bus = Bus(3)
    asked = []
    for name in NAMES:
        asked.append(bus.lock(2, name, one_of=7)[0])
        bus.run()
    assert [bus.result(rid) for rid in asked[1:]] == 3 * ["canceled"]
    assert free_names(bus) == 3


def test_other_numbers_and_sessions_are_apart():
    bus = Bus(3)
    asked = [bus.lock(2, name, session=1 + n // 2, one_of=1 + n % 2)[0] for n, name in enumerate(NAMES)]
    bus.run()
    assert all(map(bus.granted, asked))


def test_a_grant_may_be_due_while_its_session_is_being_closed(monkeypatch):
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 2 * ITEM_COST)
    bus = Told({0: {"default": {"answer": "stable"}}})
    _, h = bus.lock(1, NAMES[0])
    for number in range(20):
        bus.lock(2, b"other%d" % number)
    bus.advance(LEASE)
    asked, _ = bus.lock(2, NAMES[0], one_of=7)
    bus.run()
    bus.call(1, "unlock", h=h)
    bus.sequence()
    bus.deliver()
    assert bus.result(asked) is None
    bus.close(2)
    bus.settle()
    bus.advance(LEASE)
    again, _ = bus.lock(3, NAMES[0])
    bus.advance(LEASE)
    assert bus.granted(again)
