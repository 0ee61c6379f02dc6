"""Deadlock detection and resolution.

An event can close a cycle in two ways only: a request begins to wait, or a lock holds a mode in a name where
others wait. The resources report both (``WaitIndex.queue``, ``WaitIndex.holds_on``), and at the end of the event
the search begins at the owners of these locks (``break_cycles``). Older cycles were broken when they arose. Most
of these owners cannot be part of a cycle, and for them nothing is searched (``WaitIndex.may_be_in_cycle``).
For the others ``dlm.table.deadlocks.check`` says whether there is a cycle at all.
``dlm.table.deadlocks.cycles`` has the edges and the search.

All follows from the replicated table. Every member finds the same cycle at the same position and refuses the same
request, without a message or a timer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from dlm.table.deadlocks.check import closed_a_cycle
from dlm.table.deadlocks.cycles import Queued, cycle_through, find_cycle
from dlm.table.deadlocks.waits import MANY
from dlm.table.grants import cached_locks
from dlm.table.grants.lock import Key, Lock, LockEffects, State, Step
from dlm.table.grants.resource import Resource
from dlm.table.multilock import Part, enter, refuse_request
from dlm.table.state import TableState
from dlm.table.turn_budget import ITEM_COST, Steps, result_of


def break_cycles(table: TableState, out: LockEffects) -> Iterator[int]:
    """A job at the end of an event: refuse requests until there is no deadlock.

    If the event has only queued one request, that one has closed the cycle and is refused. It need not be on the
    cycle itself: with HEADQUE, or as a conversion, it can stand in the way of those that are. Otherwise the
    request on each cycle that was queued last is refused.

    This waits for the end of the event, which may itself break a cycle that it has closed: for instance when all
    locks of a session are released one after the other.
    """
    waits = table.waits
    cost = 0  # most events end without a yield
    for lock in waits.new_requests:
        lock.wait_position = table.applied
        if (cost := cost + 1) > MANY:
            yield cost
            cost = 0
    latest = waits.only_new_request()
    expected = False  # a large event that has closed one cycle has often closed more
    while True:
        roots: dict[Key, None] = {}
        for owner in waits.changed_owners:
            if waits.may_be_in_cycle(owner):
                roots[owner] = None
            if (cost := cost + 2 + (len(waits.locks[owner]) if owner in waits.queued else 0)) > MANY:
                yield MANY
                cost = 0
        if not roots:
            break
        waits.searches += 1
        if not expected and not (yield from closed_a_cycle(waits, roots)):
            break
        cycle = yield from _choose(waits.queued, roots, latest)
        if not cycle:
            break
        yield from _break(table, cycle, out)
        expected, latest = latest is None, None
    waits.event_done()


def _choose(queued: Queued, roots: Iterable[Key], latest: Lock | None) -> Steps[list[Lock]]:
    """Return a cycle, empty if there is none. It begins with the victim, which is ``latest`` if that is given."""
    if latest is not None and (own := (yield from cycle_through(queued, latest))):
        return own
    cycle = yield from find_cycle(queued, roots)
    return [latest, *_starting_with(cycle, latest)] if cycle and latest is not None else cycle


def _break(table: TableState, cycle: list[Lock], out: LockEffects) -> Iterator[int]:
    """Refuse the first request of the cycle. Others may be granted something then."""
    queued = table.waits.queued
    table.waits.found += 1
    steps = []
    for lock in cycle:
        steps.append(Step.of(queued[lock.waiter][lock].name, lock))
        yield 4
    victim = cycle[0]
    resource = queued[victim.waiter][victim]
    yield ITEM_COST * resource.queued
    refuse_request(table, resource, victim, tuple(steps), out)


def _starting_with(cycle: list[Lock], lock: Lock) -> list[Lock]:
    """Return the cycle, beginning with another request of this lock's owner if there is one."""
    start = next((index for index, other in enumerate(cycle) if other.waiter == lock.waiter), 0)
    return cycle[start:] + cycle[:start]


def break_private_cycle(table: TableState, resource: Resource, key: Key, out: LockEffects) -> None:
    """Refuse a request that has begun to wait in a private name, if that closed a cycle within this name.

    The master decides this alone. Cycles over several names are found when the names have become shared, which
    happens if somebody waits there for long.
    """
    lock = resource.locks.get(key)
    if lock is None or lock.state is State.GRANTED:
        return
    others = (other for other in resource.locks.values() if other is not lock)
    if lock.state is State.WAITING and not any(other.waiter == lock.waiter for other in others):
        return
    queued: dict[Key, dict[Lock, Resource]] = {}
    for other in (*resource.converting, *resource.waiting):
        queued.setdefault(other.waiter, {})[other] = resource
    cycle = result_of(cycle_through(queued, lock))
    if cycle:
        refuse_request(table, resource, cycle[0], tuple(Step.of(resource.name, each) for each in cycle), out)


def enter_multilock(table: TableState, entering: list[Part], out: LockEffects) -> None:
    """Queue members of one multi-lock, and break the deadlocks that this closes within private names."""
    if enter(table, entering, out):
        for resource, lock in entering:
            if resource.context.waits is None:
                break_private_cycle(table, resource, lock.key, out)


def mark_in_use(table: TableState, resource: Resource, key: Key, out: LockEffects) -> None:
    """A cached lock has turned out to be in use: all who wait may now wait for its client, too."""
    cached_locks.mark_in_use(resource, key, out)
    if resource.context.waits is None:
        for lock in (*resource.converting, *resource.waiting):
            break_private_cycle(table, resource, lock.key, out)
