"""Whether an event has closed a cycle, without a look at every request of each owner on the way.

The graph had no cycle before the event. Each new edge touches a new request, or leads to an owner in
``WaitIndex.awaited``. So the check begins there. It passes an owner with many requests by its summary.

The check says only yes or no. The full search (``dlm.table.deadlocks.cycles``) chooses the cycle and the victim,
which must be the same in all releases.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator

from dlm.protocol.modes import COMPATIBLE
from dlm.table.deadlocks.cycles import Graph, Holders, Node
from dlm.table.deadlocks.wait_summaries import Summary, Targets
from dlm.table.deadlocks.waits import MANY, WaitIndex
from dlm.table.grants.lock import Key, Lock, State
from dlm.table.grants.resource import Resource
from dlm.table.multilock import keys_of
from dlm.table.turn_budget import Steps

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
