"""No dictionary of a node grows with the number of locks, because Python resizes it in one step."""

from __future__ import annotations

import gc
import random
from collections import deque
from collections.abc import Callable
from operator import neg
from typing import Any

import pytest

from dlm.protocol.modes import NL
from dlm.table import invariants, snapshot
from dlm.table.names import sharded
from dlm.table.names.sharded import ShardedDict
from dlm.table.turn_budget import ITEM_COST
from tests.dlm import crowded

SHARD = 8
PLAIN = 24
LOCKS = 400


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharded, "SHARD", SHARD)
    monkeypatch.setattr(sharded, "SPACING", 2)
    monkeypatch.setattr("dlm.table.names.packing.MAX_UNPACKED", PLAIN)
    monkeypatch.setattr("dlm.table.constants.VACANT_KEPT", PLAIN)
    monkeypatch.setattr("dlm.table.state.RUN", PLAIN)
    in_table = "table.state", "table.deadlocks.waits", "table.failures"
    for module in *in_table, "node.locks.handles", "node.locks.orphans":
        monkeypatch.setattr(f"dlm.{module}.MAX_PLAIN", PLAIN)


@pytest.mark.parametrize("rank", [None, neg])
def test_it_acts_as_a_dictionary_and_its_shards_stay_small(rank: Any) -> None:
    rng = random.Random(1)
    model = dict.fromkeys(range(0, 500, 7), 0)
    entries = ShardedDict(model, rank)
    for step in range(12_000):
        key = rng.randrange(500)
        assert (key in entries, entries.get(key), len(entries)) == (key in model, model.get(key), len(model))
        if rng.random() < (0.9, 0.02)[step // 2000 % 2]:
            entries[key] = model[key] = step
        elif model and step % 9 == 0:
            key, value = entries.popitem()
            assert model.pop(key) == value
        else:
            assert entries.pop(key, None) == model.pop(key, None)
        assert max(map(len, entries.shards)) <= 3 * SHARD
        assert step % 100 or entries == model
    with pytest.raises(KeyError):
        del entries[500]


def test_shards_that_fill_together_are_split_at_different_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharded, "SPACING", 5)
    entries = ShardedDict({(shard, n): 0 for shard in range(50) for n in range(SHARD)})
    for n in range(SHARD, 2 * SHARD):
        entries.update({(shard, n): 0 for shard in range(50)})
    assert len(entries.shards) == 50 + 50 // 5


def test_few_survivors_keep_few_shards() -> None:
    entries = ShardedDict(dict.fromkeys(range(100 * SHARD)))
    for key in range(100 * SHARD):
        if key % SHARD:
            del entries[key]
    assert len(entries.shards) < 25


@pytest.mark.parametrize("adding", [0.0, 0.5, 1.0])
def test_a_walk_has_each_key_that_stays_once(adding: float) -> None:
    rng = random.Random(2)
    entries = ShardedDict(dict.fromkeys(range(0, 2000, 4)))
    stayed, seen = set(entries), []
    for key in sharded.walk(entries):
        seen.append(key)
        for other in rng.sample(range(key - 60, key + 60), 8):
            if rng.random() < adding:
                entries[other % 2000] = None
            else:
                entries.pop(other, None)
                stayed.discard(other)
    assert len(seen) == len(set(seen))
    assert stayed <= set(seen)


def largest(bus: crowded.Crowded) -> int:
    """Return the size of the largest dictionary or set in the lock services."""
    todo: list[Any] = [node.service for node in bus.alive()]
    seen = {id(each.private.unused.since) for each in todo}  # it has a limit of its own
    most = 0
    while todo:
        each = todo.pop()
        ours = isinstance(each, dict | set | list | tuple | deque) or type(each).__module__.startswith("dlm.")
        if ours and id(each) not in seen:
            seen.add(id(each))
            todo += gc.get_referents(each)
            most = max(most, len(each) if isinstance(each, dict | set) else 0)
    return most


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.long(except_every=2)
def test_no_dictionary_has_all_names_locks_or_orphans(shared: bool) -> None:
    bus = crowded.Crowded(LOCKS, shared, persistent=True)
    assert largest(bus) < LOCKS / 3
    crowded.session_end(bus)
    assert largest(bus) < LOCKS / 3
    assert bus.ask(1, "purge", 2) == {"purged": LOCKS}
    invariants.check(bus[1].table)


def test_a_node_that_joins_gets_the_same_table_in_shards() -> None:
    bus = crowded.Crowded(LOCKS)
    bus.kill(3)
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.advance(500_000)
    assert len(bus[3].table.names) == LOCKS
    assert largest(bus) < LOCKS / 3
    assert snapshot.digest(bus[3].table) == snapshot.digest(bus[1].table)


def test_the_names_of_a_failed_node_are_kept_and_freed_in_shards() -> None:
    bus = crowded.Crowded(LOCKS)
    assert isinstance(bus.ask(2, "space_set", recovery=True), dict)
    bus.kill(1)
    bus.view([2, 3])
    bus.run()
    failures = bus[2].table.failures
    (failure,) = failures.all
    assert len(failure.keys) == LOCKS
    assert largest(bus) < LOCKS / 3
    failures.forget_lost()
    failures.relax("s", 0)
    assert len(failure.keys) == LOCKS  # for a state copy
    assert len(failures.to_free) > LOCKS / SHARD / 2
    for left in reversed(range(len(failures.to_free))):
        bus[2].service.retry(bus.now)
        assert len(failures.to_free) == left


@pytest.mark.parametrize("story", [crowded.release, crowded.forced_release, crowded.eviction])
def test_few_names_are_in_a_plain_dictionary_again(story: Callable[[crowded.Crowded], None]) -> None:
    bus = crowded.Crowded(LOCKS)
    story(bus)
    for node in bus.alive():
        assert isinstance(node.table.names, dict)
        assert node.table.recently_used.names is node.table.names
        invariants.check(node.table)


def test_lost_value_blocks_do_not_pile_up_on_a_quiet_ring(monkeypatch: pytest.MonkeyPatch) -> None:
    bus = crowded.Crowded(LOCKS)
    for number in range(LOCKS):
        bus.lock(2, b"%d" % number, NL, space="s", owner=1)
        bus.run()
    monkeypatch.setattr(bus[2].service, "tidy", lambda: None)
    bus.kill(1)
    bus.view([2, 3])
    for _ in range(3):
        bus.sequence()
        bus.deliver()
        bus.settle()
    table, sizes = bus[2].table, []
    while table.pending_up_to:
        table.apply_some(10 * ITEM_COST)
        sizes.append(len(table.history.written))
        bus.tokens()
    assert max(sizes) == 10
