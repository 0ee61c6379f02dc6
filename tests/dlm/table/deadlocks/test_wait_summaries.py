"""An event costs the same however many requests of its owner, or of the owners that it waits for, are waiting."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from dlm.protocol import modes
from dlm.protocol.modes import EX, HEADQUE, NL, PR
from dlm.table import multilock
from dlm.table.deadlocks import breaking
from dlm.table.deadlocks.waits import MANY
from dlm.table.grants import resource as cached_locks
from dlm.table.grants.conversions import convert
from dlm.table.grants.lock import Lock
from dlm.table.grants.resource import Resource
from dlm.table.names.directory import SHARED
from tests.dlm.ordered import Order
from tests.dlm.turns import turns_of


class Shared:
    """A table of shared names. An event lasts until ``finish``."""

    def __init__(self) -> None:
        self.table = Order(random.Random(1), ()).first(1)
        self.out: list[Any] = []
        self.h = 0

    def name(self, name: object) -> Resource:
        key = f"\0{name}".encode()
        if key not in self.table.names:
            self.table.add(key, SHARED, 0).resource = resource = Resource(self.table.context, key)
            resource.lock(self.new(0, NL, 0), self.out)  # keeps the name
        return self.table.names[key].resource

    def new(self, owner: int, mode: int, flags: int) -> Lock:
        self.h += 1
        return Lock((1, 1, self.h), mode, flags, owner=owner)

    def finish(self) -> None:
        self.table.applied += 1
        self.table.finish_event(self.out)

    def lock(self, name: object, *owners: int, mode: int = EX, flags: int = 0) -> Lock:
        for owner in owners:
            self.name(name).lock(lock := self.new(owner, mode, flags), self.out)
            self.finish()
        return lock

    def lock_all(self, names: list[Any], owner: int, mode: int = EX, flags: int = 0) -> None:
        resources = sorted(map(self.name, names), key=lambda each: each.name)
        parts = [(each, self.new(owner, mode, flags)) for each in resources]
        for _, lock in parts:
            lock.multilock = tuple(each.name for each in resources)
        multilock.enter(self.table, parts, self.out)


def requests(s: Shared, n: int) -> None:
    s.lock(n, 1, 2)


def requests_at_the_head(s: Shared, n: int) -> None:
    s.lock(n, 1, 3, 2, flags=HEADQUE)


def victims(s: Shared, n: int) -> None:
    s.lock(n, 1, 2, 2)


def owners_in_line(s: Shared, n: int) -> None:
    s.lock(n, 1, 2, 3, 4)


def holders_that_wait(s: Shared, n: int) -> None:
    for owner in 1, 2, 3:
        s.lock((owner, n), owner, owner + 1)


def a_holder_for_each_name(s: Shared, n: int) -> None:
    s.lock(n, 10 + n, 2, 3)


def a_waiting_holder_for_each_name(s: Shared, n: int) -> None:
    s.lock(("other", n), 1, 10 + n)
    s.lock(n, 10 + n, 2)


def readers_in_any_order(s: Shared, n: int) -> None:
    s.lock(n, 1)
    s.lock(n, 2 + n % 2, 3 - n % 2, mode=PR)
    s.lock(n, 4)


def readers_of_one_name(s: Shared, n: int) -> None:
    if not n:
        s.lock(0, 1)
    s.lock(0, 2, 3, mode=PR)


def multilocks(s: Shared, n: int) -> None:
    for owner in 1, 2, 3:
        s.lock_all([n, ("other", n)], owner)
        s.finish()


def conversions_and_cancels(s: Shared, n: int) -> None:
    lock = s.lock(n, 1, 2, mode=PR)
    s.lock(n, 3)
    for _ in range(2):
        s.name(n).cancel(lock.key, s.out)
        s.finish()
        convert(s.name(n), lock.key, EX, 0, None, 0, s.out)
        s.finish()


def releases_grants_and_ends(s: Shared, n: int) -> None:
    s.lock(("other", n), 1, 2, 3)
    first, *others = (s.lock(n, owner) for owner in (1, 2, 3, 4))
    s.name(n).unlock(first.key, 0, None, s.out)
    s.finish()
    for lock in others:
        s.name(n).session_ended(lock.key, s.out)
        s.finish()


@pytest.mark.long
@pytest.mark.parametrize(
    "events",
    [
        requests, requests_at_the_head, owners_in_line, holders_that_wait, a_holder_for_each_name,
        a_waiting_holder_for_each_name, readers_in_any_order, readers_of_one_name, multilocks,
        conversions_and_cancels, releases_grants_and_ends, victims,
    ],
)  # fmt: skip
def test_an_event_does_not_search_all_requests_of_an_owner(events: Callable[[Shared, int], None]) -> None:
    s, work = Shared(), []
    for n in range(2 * MANY + 9):
        if n in (MANY + 8, 2 * MANY + 8):
            work += turns_of(lambda n=n: (events(s, n), True))
        else:
            events(s, n)
    assert work[1] < 1.1 * work[0]
    assert bool(s.table.waits.found) == (events is victims)


def test_the_first_search_through_an_owner_has_nothing_to_catch_up() -> None:
    def work(count: int) -> int:
        s = Shared()
        for n in range(count):
            requests(s, n)
        s.lock("other", 3, 4)
        return turns_of(lambda: (s.lock(1, 3), True))[0]

    assert work(4 * MANY) < 1.1 * work(2 * MANY)


FLAGS = [
    "HEADQUE",
    "NOORDER",
    "NODLCKWT",
    "NODLCKBLK",
    "ALTPR",
    "ALTCW",
    "CONVDEADLK",
    "CACHE",
    "PERSISTENT",
    "ORPHAN",
    "NOQUEUE",
]


def change(s: Shared, rng: random.Random, names: int, owners: int, special: float, asked: list[int]) -> None:
    resource, owner, mode = s.name(rng.randrange(names)), rng.randint(1, owners), rng.choice(asked)
    flags = sum(getattr(modes, word) for word in FLAGS if rng.random() < special)
    locks, choice = list(resource.locks.values())[1:], rng.random()
    if choice < 0.08:
        s.lock_all(rng.sample(range(names), 2), owner, mode, flags & (modes.NODLCKWT | modes.NODLCKBLK))
    elif choice < 0.55 or not locks:
        resource.lock(s.new(owner, mode, flags), s.out)
    elif (lock := rng.choice(locks)).multilock:
        multilock.refuse(s.table, resource.name, lock, "again", s.out)
    elif choice < 0.75 and not lock.orphan:
        convert(resource, lock.key, mode, flags & ~modes.ORPHAN, None, 0, s.out)
    elif choice < 0.82:
        resource.cancel(lock.key, s.out)
    elif choice < 0.87:
        cached_locks.mark_in_use(resource, lock.key, s.out)
    else:
        resource.session_ended(lock.key, s.out)
    multilock.settle(s.table, resource.name, s.out)


def history(seed: int) -> list[Any]:
    """Return the effects of each event of a random history. They have the victims and their cycles."""
    s, rng, effects = Shared(), random.Random(seed), []
    asked = rng.choice([list(range(EX + 1)), [PR, PR, PR, EX]])
    shape = rng.randint(2, 10), rng.randint(2, 10), rng.choice([0, 0.05, 0.2]), asked
    for _ in range(120):
        for _ in range(rng.choice([1, 1, 1, 4])):
            change(s, rng, *shape)
        s.finish()
        effects.append(s.out)
        s.out = []
    s.table.waits.invariants(entry.resource for entry in s.table.names.values())
    return effects


def always(*_: Any) -> Any:
    yield 0
    return True


@pytest.mark.long
@pytest.mark.parametrize(("few", "near"), [(0, 32), (2, 3)])
def test_victims_and_cycles_are_those_of_the_full_search(few: int, near: int, monkeypatch: Any) -> None:
    """Older releases make the full search after every event, and they may be members of the same cluster."""
    monkeypatch.setattr("dlm.table.deadlocks.breaking.FEW", few)
    monkeypatch.setattr("dlm.table.deadlocks.breaking.NEAR", near)
    refused = 0
    for seed in range(1000 * few, 1000 * few + 60):
        found = history(seed)
        with monkeypatch.context() as patch:
            patch.setattr(breaking, "closed_a_cycle", always)
            assert found == history(seed), f"seed {seed}"
        refused += sum(bool(effect.cycle) for event in found for effect in event)
    assert refused > 500
