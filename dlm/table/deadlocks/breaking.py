"""Deadlock detection and resolution.

An event can close a cycle in two ways only: a request begins to wait, or a lock holds a mode in a name where
others wait. The resources report both (``WaitIndex.queue``, ``WaitIndex.holds_on``), and at the end of the event
the search begins at the owners of these locks (``break_cycles``). Older cycles were broken when they arose. Most
of these owners cannot be part of a cycle, and for them nothing is searched (``WaitIndex.may_be_in_cycle``).
For the others a cheaper check, at the end of this file, says whether there is a cycle at all.
``dlm.table.deadlocks.cycles`` has the edges and the search.

All follows from the replicated table. Every member finds the same cycle at the same position and refuses the same
request, without a message or a timer.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator

from dlm.protocol.modes import COMPATIBLE
from dlm.table.deadlocks.cycles import Graph, Holders, Node, Queued, cycle_through, find_cycle
from dlm.table.deadlocks.wait_summaries import Summary, Targets
from dlm.table.deadlocks.waits import MANY, WaitIndex
from dlm.table.grants import resource as cached_locks
from dlm.table.grants.lock import Key, Lock, LockEffects, State, Step
from dlm.table.grants.resource import Resource
from dlm.table.multilock import Part, enter, keys_of, refuse_request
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


# -- check -----------------------------------------------------------------------------------------------------
# Whether an event has closed a cycle, without a look at every request of each owner on the way.
#
# The graph had no cycle before the event. Each new edge touches a new request, or leads to an owner in
# ``WaitIndex.awaited``. So the check begins there. It passes an owner with many requests by its summary.
#
# The check says only yes or no. The full search (``dlm.table.deadlocks.cycles``) chooses the cycle and the victim,
# which must be the same in all releases.

FEW = 16  #: an owner with more waiting requests gets a summary
NEAR = 32  #: how far the check looks around one request for a shorter way
MANY_QUEUED = 128  #: the waiting requests of the largest multi-lock

_PAUSE: Key = (-1, 0, 0)  #: an owner without requests: an edge to it only ends a step of the search


def closed_a_cycle(waits: WaitIndex, owners: Collection[Key]) -> Steps[bool]:
    """True if there is a cycle. ``owners`` are the changed owners that may be in one."""
    checked: dict[Key, bool] = {}
    if all(_only_stands_in_line(waits, owner, checked) for owner in owners):
        return False
    graph = _ShortGraph(waits)
    for owner in waits.changed_owners:
        if len(waits.queued.get(owner, ())) > FEW:
            yield from graph.on_cycles(graph.summarize(owner))  # now, or one later event has it all to do
        yield 1
    return bool((yield from graph.on_cycles(_roots(waits, owners))))


def _only_stands_in_line(waits: WaitIndex, owner: Key, checked: dict[Key, bool]) -> bool:
    """True if only a few owners wait for this one, none of them for a holder, and none of them for itself.

    A new cycle consists of owners that wait for a changed one, so there is none then. This looks backwards, because
    a recent multi-lock has few behind it, but may wait for all earlier ones. The handover of each of its names
    would otherwise search them all. ``checked`` is False for the owners on the present path.

    An owner with more requests than a multi-lock is left to the search, which works in steps and keeps a summary.
    """
    if owner in checked:
        return checked[owner]
    if len(checked) >= NEAR or len(waits.queued[owner]) > MANY_QUEUED or len(waits.locks[owner]) > MANY:
        return False
    checked[owner] = False
    for lock, resource in waits.locks[owner].items():
        if lock.state is not State.WAITING:
            if resource.waiting or resource.converting:
                return False
        elif resource.waiting[-1] is not lock:
            last = resource.waiting[-NEAR:]
            if lock not in last or not _only_stands_in_line(waits, last[last.index(lock) + 1].waiter, checked):
                return False
    checked[owner] = True
    return True


def _roots(waits: WaitIndex, owners: Container[Key]) -> Iterator[Node]:
    for owner in waits.awaited:
        yield owner if owner in owners else _PAUSE
    for lock in waits.new_requests:
        resource = waits.queued[lock.waiter].get(lock) if lock.waiter in owners else None
        yield _PAUSE if resource is None or _repeats(resource, lock) else lock


def _repeats(resource: Resource, lock: Lock) -> bool:
    """True if the request is the last in its queue, and waits for the same as an earlier one of its owner."""
    if not resource.waiting or resource.waiting[-1] is not lock or not COMPATIBLE[lock.asked][lock.asked]:
        return False
    for other in reversed(resource.waiting[-NEAR:]):
        if other.multilock or other.asked != lock.asked or other.flags != lock.flags:
            break
        if other is not lock and other.waiter == lock.waiter:
            return True
    return False


class _ShortGraph(Graph):
    """A graph in which each owner leads to the same waiting owners as in the full one, by fewer requests."""

    def __init__(self, waits: WaitIndex) -> None:
        super().__init__(waits.queued)
        self._waits = waits
        self._parts: dict[Lock, list[Lock]] = {}
        self._edges: dict[Node, list[Node]] = {}

    def successors(self, node: Node) -> Iterable[Node]:
        if isinstance(node, Lock):
            if node.multilock and (first := self.parts(node)[0]) is not node:
                return [first]
        elif not isinstance(node, Holders) and len(self._queued.get(node, ())) > FEW:
            return self._summarized(node)
        return super().successors(node)

    def _first(self, lock: Lock) -> Lock:
        return lock  # a target must be in the name of its request; ``successors`` leads on to the first member

    def parts(self, lock: Lock) -> list[Lock]:
        if not lock.multilock:
            return [lock]
        if lock not in self._parts:
            found = map(self._waits.members.get, keys_of(self._name(lock), lock))
            whole = [one for one in found if one and one.waiter == lock.waiter and one.multilock == lock.multilock]
            self._parts.update(dict.fromkeys(whole, whole))
            self._looks += len(lock.multilock)
        return self._parts[lock]

    def summarize(self, owner: Key) -> Iterator[Node]:
        """Bring an owner's summary up to date, with a pause after each request."""
        summaries, mine = self._waits.summaries, self._queued[owner]
        if owner not in summaries:
            summaries[owner] = Summary(mine)
        summary = summaries[owner]
        while summary.unknown:
            lock, _ = summary.unknown.popitem()
            summaries.learn(lock, mine[lock], self._targets(lock))
            yield _PAUSE

    def _summarized(self, owner: Key) -> Iterator[Node]:
        """Yield the targets of an owner's requests, at least those that wait."""
        yield from self.summarize(owner)
        summary = self._waits.summaries[owner]
        yield from summary.requests
        if len(summary.owners) <= len(self._queued):
            yield from summary.owners
        else:
            yield from (other if other in summary.owners else _PAUSE for other in self._queued)

    def _targets(self, lock: Lock) -> Targets:
        """Return the owners and multi-locks by which paths from a request leave its name. If that takes long, the
        request is its own target.
        """
        if len(self._queued[lock.waiter][lock].locks) > MANY:
            return (lock,)
        targets: list[Key | Lock] = []
        todo: list[Node] = [lock]
        seen = set(todo)
        for node in todo:  # the loop adds to it
            edges = self._edges_in_name(node)
            if len(seen) + len(edges) > NEAR:
                return (lock,)
            self._looks += 4 * len(edges)
            for other in edges:
                if other in seen or (isinstance(other, Lock) and other.waiter in edges):
                    continue  # an owner leads to all that its requests lead to
                seen.add(other)
                if isinstance(other, Holders) or (isinstance(other, Lock) and not other.multilock):
                    todo.append(other)
                else:
                    targets.append(other)
        return tuple(targets)

    def _edges_in_name(self, node: Node) -> list[Node]:
        if node not in self._edges:
            self._edges[node] = self.request(node) if isinstance(node, Lock) else list(self.successors(node))
        return self._edges[node]
