"""Private names that their owner has not used lately: their contents are bytes, and nobody sees a difference."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from dlm.node.locks import handles
from dlm.protocol.modes import CR, EX, NL, PR
from dlm.table.invariants import check_resource
from dlm.table.messages import key_of
from dlm.table.names import packing as folded
from dlm.table.names.directory import DirectoryEntry, Placement
from tests.dlm.bus import MS, Bus
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run

pytestmark = pytest.mark.long

A, B, C = (key_of("default", name) for name in (b"a", b"b", b"c"))


@pytest.fixture
def bus(monkeypatch: pytest.MonkeyPatch) -> Bus:
    monkeypatch.setattr(folded, "MAX_UNPACKED", 0)
    return Bus()


def name_of(bus: Bus, key: bytes, node: int = 1) -> DirectoryEntry:
    found: DirectoryEntry = bus[node].table.names[key]
    return found


def held(bus: Bus, name: bytes, mode: int = EX, **args: Any) -> int:
    """A lock of node 1."""
    rid, h = bus.lock(1, name, mode, **args)
    bus.run()
    assert bus.granted(rid)
    return h


def test_a_name_that_is_held_is_folded_and_opens_for_its_next_use(bus: Bus) -> None:
    h = held(bus, b"a")
    assert name_of(bus, A).packed is not None
    assert name_of(bus, A).resource is None
    rid = bus.call(1, "convert", h=h, mode=PR)
    bus.run()
    assert bus.granted(rid)
    [lock] = bus[1].table.local(A).locks.values()
    assert (lock.mode, lock.key) == (PR, (1, 1, h))


def test_those_used_last_stay_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folded, "MAX_UNPACKED", 2)
    bus = Bus()
    first = held(bus, b"a")
    held(bus, b"b")
    bus.call(1, "convert", h=first, mode=PR)
    bus.run()
    held(bus, b"c")
    assert [isinstance(name_of(bus, key).packed, bytes) for key in (A, B, C)] == [False, True, False]


def test_nothing_is_lost_between_folding_and_opening(bus: Bus) -> None:
    writer = held(bus, b"a", EX)
    bus.call(1, "convert", h=writer, mode=CR, valblk=True, value=b"v")
    bus.run()
    held(bus, b"a", CR, session=2, blocking=True, persistent=True)
    name = name_of(bus, A)
    assert name.packed is not None
    seen = folded.contents(A, name)
    assert seen is not None
    fences = bus[1].table.last_fence
    opened = bus[1].table.local(A)
    assert opened.encode() == seen.encode()
    assert [lock.since for lock in opened.locks.values()] == [bus.now, bus.now]
    assert (opened.value, opened.valid, len(opened.listeners), opened.locks_per_node) == (b"v", True, 1, {1: 2})
    assert opened.context.next_fence() == opened.locks[1, 2, bus.h].fence + 1
    assert bus[1].table.last_fence == fences  # what had been set aside for the name is still there
    check_resource(opened)


def test_a_name_with_a_queue_or_without_locks_stays_open(bus: Bus) -> None:
    h = held(bus, b"a")
    rid, _ = bus.lock(1, b"a", EX, session=2)
    assert name_of(bus, A).packed is None
    bus.call(1, "unlock", h=h)
    bus.run()
    assert bus.granted(rid)
    assert name_of(bus, A).packed is not None
    bus.call(1, "unlock", session=2, h=bus.h)
    bus.run()
    assert name_of(bus, A).packed is None
    bus.advance(11_000 * MS)
    assert A not in bus[1].table.names  # idle, and given back


def test_a_stranger_gets_what_was_folded(bus: Bus) -> None:
    h = held(bus, b"a", PR)
    rid, _ = bus.lock(2, b"a", PR)
    bus.run()
    assert bus.granted(rid)
    for node in (1, 2, 3):
        name = name_of(bus, A, node)
        assert (name.placement, name.packed) == (Placement.SHARED, None)
        assert name.resource is not None
        assert sorted(name.resource.locks) == [(1, 1, h), (2, 1, bus.h)]


def test_people_see_it_without_opening_it(bus: Bus) -> None:
    held(bus, b"a")
    rid = bus.call(1, "ls", prefix=b"")
    [row] = bus.result(rid)
    assert (row["state"], row["mode"], len(row["holders"])) == ("private", "EX", 1)
    assert name_of(bus, A).packed is not None


def test_a_view_takes_locks_of_a_dead_node_and_leaves_what_is_folded(bus: Bus) -> None:
    h = held(bus, b"a")
    bus.lock(2, b"b", EX)
    bus.run()
    bus.kill(2)
    bus.view([1, 3])
    bus.advance(10_000 * MS)
    assert B not in bus[1].table.names
    rid = bus.call(1, "convert", h=h, mode=NL)
    bus.run()
    assert bus.granted(rid)


@pytest.mark.parametrize("seed", range(1, 5))
def test_nobody_sees_a_difference(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulator, which compares everything with everything: it runs as if all were open, handles as well."""
    traces = []
    # With a small limit, seed 1 lists two lost locks in a log line, and their order does depend on packing.
    options = replace(draw(seed, 3), messages_per_visit=512)
    for limit in (folded.MAX_UNPACKED, 0):
        monkeypatch.setattr(folded, "MAX_UNPACKED", limit)
        monkeypatch.setattr(handles, "OPEN", limit)
        result = run(options, [LockPlugin(seed)])
        assert result.violation is None
        traces.append(result.trace.hash)
    assert traces[0] == traces[1]
