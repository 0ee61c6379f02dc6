"""How many locks one node may have on a name: exact where it counts, although names share buckets."""

from __future__ import annotations

import pytest

from dlm.node.locks import handles
from dlm.node.locks.handles import Handle, HandleCounts, Request
from dlm.protocol.modes import EX, NL
from dlm.table.messages import Kind
from tests.dlm.bus import Bus


def handle(key: bytes, h: int, weight: int = 1) -> Handle:
    made = Handle(1, h, key, Request(Kind.LOCK, 1, EX, 0, None))
    made.weight = weight
    return made


@pytest.fixture(params=[1, 1 << 16], ids=["one bucket", "many"])
def found(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> HandleCounts:
    monkeypatch.setattr(handles, "BUCKETS", request.param)
    return HandleCounts()


def test_a_name_is_full_at_the_limit_whatever_other_names_have(found: HandleCounts) -> None:
    known = [handle(b"a", h) for h in range(9)] + [handle(b"b", 20, weight=50)]
    for each in known:
        found.add(each)
    assert found.has_room(handle(b"a", 10), 10, lambda: known)
    assert not found.has_room(handle(b"a", 10, weight=2), 10, lambda: known)
    assert found.has_room(handle(b"c", 10), 10, lambda: known)
    assert not found.has_room(handle(b"b", 10), 10, lambda: known)


def test_what_has_gone_makes_room(found: HandleCounts) -> None:
    known = [handle(b"a", h) for h in range(10)]
    for each in known:
        found.add(each)
    assert not found.has_room(handle(b"a", 10), 10, lambda: known)
    found.remove(known.pop())
    assert found.has_room(handle(b"a", 10), 10, lambda: known)
    while known:
        found.remove(known.pop())
    assert not found.total


def test_who_is_being_closed_counts_until_it_has_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handles, "LOCKS_PER_NAME", 10)
    monkeypatch.setattr(handles, "OPEN", 2)
    bus = Bus(1)
    for _ in range(10):
        bus.lock(1, b"a", NL)
        bus.run()
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 1)
    bus.close(1)  # one lock goes at once
    assert bus.granted(bus.lock(1, b"a", NL, session=2)[0])
    assert bus.result(bus.lock(1, b"a", NL, session=2)[0]) == "too_many"
