"""Work on many locks grows as their number does, and no turn of a node does. Work is counted in calls."""

from __future__ import annotations

import gc
import random
import weakref
from collections import OrderedDict
from collections.abc import Iterator
from typing import Any

import pytest

from dlm.node.jobs import WINDOW
from dlm.node.locks.handles import Handles
from dlm.node.locks.private_names import GIVE_BACK_AFTER_US
from dlm.protocol.modes import EX, NL
from dlm.table.state import SortedKeys
from tests.dlm.bus import CLIENT
from tests.dlm.crowded import Crowded, all_lost, eviction, forced_release, release, session_end


def listing(bus: Crowded) -> None:
    names = [b""]
    while page := bus.ask(1, "ls", limit=bus.count, after=names[-1]):
        names += [row["name"] for row in page]
    assert names[1:] == sorted(b"%d" % number for number in range(bus.count))


def space_close(bus: Crowded) -> None:
    assert bus.ask(1, "space_close") == {}
    assert not bus[1].service.sessions.counts.total


def purge(bus: Crowded) -> None:
    bus.close(1)
    adopted, _ = bus.lock(1, b"%d" % (bus.count // 2), EX, 2, space="s", orphan=True)
    bus.sequence()
    bus.deliver()
    assert bus.granted(adopted)
    assert bus.ask(1, "purge", 2) == {"purged": bus.count - 1}


def own_purge(bus: Crowded) -> None:
    assert bus.ask(1, "purge", pid=CLIENT.pid) == {"purged": bus.count}
    all_lost(bus)


def end_during_own_purge(bus: Crowded) -> None:
    bus.confirming = False
    bus.call(1, "purge", pid=CLIENT.pid)
    bus.run()
    session_end(bus)


def leaving(bus: Crowded) -> None:
    bus[1].service.leaving(bus.now)
    bus.run()
    all_lost(bus)


@pytest.mark.long
@pytest.mark.parametrize(
    ("work", "shared"),
    [(work, False) for work in (listing, session_end, space_close, purge, release, eviction, leaving)]
    + [(end_during_own_purge, False)]
    + [(work, True) for work in (session_end, purge, own_purge, forced_release)],
)
def test_it_is_linear_and_done_in_portions(work: Any, shared: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.names.packing.MAX_UNPACKED", 16)
    monkeypatch.setattr("dlm.node.locks.handles.IN_ORDER", 16)
    few, many = (Crowded(count, shared, persistent=work is purge) for count in (400, 1600))
    for bus in few, many:
        bus.watch()
        work(bus)
        bus.check()
    assert sum(many.turns) < 5 * sum(few.turns)
    assert max(many.turns) < 1.5 * max(few.turns)
    assert many.longest_outbox <= 4 * WINDOW


def test_unused_names_are_few_and_not_copied_in_each_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    looks = []

    class Watched(OrderedDict):
        def __iter__(self) -> Iterator[bytes]:
            return (looks.append(key) or key for key in super().__iter__())

    monkeypatch.setattr("dlm.node.locks.private_names.UNUSED_KEPT", 1000)
    bus = Crowded(2000)
    bus[1].service.private.unused.since = Watched()
    session_end(bus)
    assert 0 < len(bus[2].table.names) <= 1000
    bus.advance(GIVE_BACK_AFTER_US)
    assert not bus[2].table.names
    assert len(looks) < 2 * bus.count


def test_a_full_name_is_refused_without_a_look_at_other_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    bus = Crowded(300)
    monkeypatch.setattr("dlm.node.locks.handles.LOCKS_PER_NAME", 1)
    monkeypatch.delattr(Handles, "_opened")
    assert bus.ask(1, "lock", h=1000, name=b"7", mode=NL) == "too_many"


def test_many_private_names_with_waiters_all_become_shared() -> None:
    bus = Crowded(300)
    for number in range(bus.count):
        bus.lock(1, b"%d" % number, EX, 2, space="s")
    bus.turn(bus[1].service.next_deadline)
    assert bus.turns[0] < bus.count
    bus.advance(250_000, step=5_000)
    assert bus[2].service.status()["shared"] == bus.count


def test_a_table_that_is_replaced_goes_without_the_garbage_collector() -> None:
    bus = Crowded(600)
    old = weakref.ref(bus[1].table)
    gc.disable()
    try:
        eviction(bus)
        assert old() is None
    finally:
        gc.enable()


def test_sorted_keys_are_a_sorted_set_and_a_walk_shows_one_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.state.RUN", 4)
    rng, keys, model, walks = random.Random(1), SortedKeys(), set(), []
    for step in range(3000):
        key, prefix, after = (bytes(rng.choices(b"\0a\xff", k=rng.randint(*n))) for n in [(1, 4), (0, 2), (0, 3)])
        (keys.remove if key in model else keys.add)(key)
        model ^= {key}
        assert keys.page(prefix, after, 9) == sorted(k for k in model if k.startswith(prefix) and k > after)[:9]
        if step % 50 == 0:
            walks.append((keys.walk(), sorted(model)))
    assert all(list(walk) == then for walk, then in walks)


def test_a_number_is_refused_until_the_close_of_its_lockspace_has_come_to_it() -> None:
    bus = Crowded(2 * WINDOW + 200, shared=True)
    session = bus[1].service.sessions[1]
    numbers = session.handles.numbers()
    bus.call(1, "space_close", space="s")
    waiting = [h for h in numbers if h in session.closing[0]]
    assert bus.result(bus.call(1, "lock", h=waiting[0], name=b"x", mode=EX)) == "exists"
    bus.run()
    assert not session.dropped
    again = bus.call(1, "lock", h=waiting[0], name=b"x", mode=EX)
    bus.run()
    assert bus.granted(again)
    assert not session.closing
