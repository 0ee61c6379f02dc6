"""The wait-for graph, and the search for cycles in it.

A request waits for two kinds of things, which the search has to tell apart:

* that the *owner* of a lock releases it: a lock that holds a conflicting mode, or one ahead in the queue that will
  hold one when it is granted;
* that a request ahead leaves the queue, whatever its owner does then.

An owner (``Lock.waiter``) is stuck while one of its requests is stuck. Nobody outside can break a cycle in the
graph of these two: ``owner -> request -> owner or request -> ..``. NODLCKWT requests have no edges. No edge leads
to a NODLCKBLK lock, or to a cached lock whose client may have nothing to release.

The result does not depend on the order of any dict, so it is the same at every member. A search yields the
cost of its steps (``dlm.table.turn_budget``). No lock may change until it is done.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from heapq import heappop, heappush
from typing import NamedTuple

from dlm.protocol.modes import ALTERNATIVES, CONFLICTING, NODLCKBLK, NODLCKWT, NONE, NOORDER
from dlm.table.grants.lock import Key, Lock, State
from dlm.table.grants.resource import Resource
from dlm.table.turn_budget import Steps, result_of

Queued = Mapping[Key, Mapping[Lock, Resource]]  #: the waiting locks by owner, each with its name

_CLASH = tuple(sum(1 << mode for mode in modes) for modes in CONFLICTING)
_SPECIAL = NOORDER | NODLCKWT | NODLCKBLK  #: requests behind such a lock do not wait for all that it waits for
_NO_LOCKS: dict[Lock, Resource] = {}
_EDGE_COST = 4
_NOWHERE = 1 << 62


class Blocker(NamedTuple):
    """What a request waits for: ``lock`` leaves the queue or, with ``ends``, its owner releases it."""

    lock: Lock
    ends: bool


def blockers(resource: Resource, lock: Lock) -> list[Blocker]:
    """Return all that a queued lock waits for: holders by key, then requests ahead in the queue; also NODLCKBLK
    ones.

    This is the definition. The search follows it with fewer steps.
    """
    bars = _blocking_modes(lock)
    holders = sorted((other for other in resource.locks.values() if other is not lock), key=lambda one: one.key)
    found = [Blocker(other, _for_good(other, bars)) for other in holders if _holds(other, bars)]
    if not _overtakes(lock):
        line = [*resource.converting, *resource.waiting]
        for other in line[: line.index(lock)]:
            found.append(Blocker(other, False))
            if not _possible(other) & ~bars:
                found.append(Blocker(other, True))
    return list(dict.fromkeys(found))


def _overtakes(lock: Lock) -> bool:
    """True if a queued lock need not wait for its turn. Members of multi-locks always do."""
    return bool(lock.flags & NOORDER) and not lock.multilock


def _blocking_modes(lock: Lock) -> int:
    """Return the modes (one bit each) that keep a request from every mode that it would accept."""
    bars = _CLASH[lock.asked]
    for flag, mode in ALTERNATIVES:
        if lock.flags & flag:
            bars &= _CLASH[mode]
    return bars


def _possible(lock: Lock) -> int:
    """Return the modes (one bit each) in which a queued lock may be granted."""
    modes = 1 << lock.asked
    for flag, mode in ALTERNATIVES:
        if lock.flags & flag:
            modes |= 1 << mode
    return modes


def _holds(lock: Lock, bars: int) -> bool:
    """True if the lock holds one of these modes."""
    return lock.mode != NONE and bool(bars >> lock.mode & 1)


def _for_good(lock: Lock, bars: int) -> bool:
    """True if a holder stays in the way after its own conversion, if it has one (from PR to CW, for instance)."""
    return lock.state is not State.CONVERTING or not _possible(lock) & ~bars


def _multilocks(mine: Mapping[Lock, Resource]) -> dict[Lock, list[Lock]]:
    """Return for each member of a multi-lock among an owner's requests all members, in the order of their keys."""
    wholes: dict[tuple[Key, tuple[bytes, ...]], list[Lock]] = {}
    for lock in sorted((lock for lock in mine if lock.multilock), key=lambda part: part.key):
        node, session, h = lock.key
        first = node, session, h - lock.multilock.index(mine[lock].name)
        wholes.setdefault((first, lock.multilock), []).append(lock)
    return {lock: whole for whole in wholes.values() for lock in whole}


# -- the search ----------------------------------------------------------------------------------------------


class Holders(NamedTuple):
    """All locks that hold one of ``modes`` (one bit each) of a name: one graph node instead of many edges."""

    resource: Resource
    modes: int


Node = Key | Lock | Holders  #: an owner, a request, or a group of holders


class Graph:
    """The graph as it is now, without edges that follow from others. The first member of a multi-lock represents
    it.

    A request waits for all that the request ahead of it waits for. So it needs an edge only to that one, and looks
    further ahead only until a request is blocked by at least the same modes. A queue of any length has no more
    edges than it has locks, times the number of modes.
    """

    def __init__(self, queued: Queued) -> None:
        self._queued = queued
        self._lines: dict[Resource, tuple[list[Lock], dict[Lock, int]]] = {}
        self._wholes: dict[Key, dict[Lock, list[Lock]]] = {}
        self._looks = 0  #: at locks, since the last step

    def _cost(self) -> int:
        """Return the cost of the step that has just been made."""
        looks, self._looks = self._looks, 0
        return _EDGE_COST + looks

    def successors(self, node: Node) -> Iterable[Node]:
        """Return what must happen before ``node`` can continue."""
        if isinstance(node, Lock):
            found: list[Node] = []
            for part in self.parts(node):
                found += self.request(part)
            return found
        if isinstance(node, Holders):
            return self._holders(node.resource, node.modes)
        return map(self._first, self._queued.get(node, _NO_LOCKS))  # there may be very many

    def parts(self, lock: Lock) -> list[Lock]:
        """Return the lock, or all members of its multi-lock."""
        if not lock.multilock:
            return [lock]
        if lock.waiter not in self._wholes:
            self._wholes[lock.waiter] = _multilocks(self._queued[lock.waiter])
            self._looks += len(self._queued[lock.waiter])
        return self._wholes[lock.waiter][lock]

    def _first(self, lock: Lock) -> Lock:
        return self.parts(lock)[0] if lock.multilock else lock

    def request(self, lock: Lock) -> list[Node]:
        """Return what one lock, or one member of a multi-lock, waits for."""
        if lock.flags & NODLCKWT:
            return []
        resource, bars = self._queued[lock.waiter][lock], _blocking_modes(lock)
        found: list[Node] = []
        if not _overtakes(lock):
            line, where = self._line(resource)
            direct = True
            for index in range(where[lock] - 1, -1, -1):
                ahead = line[index]
                self._looks += 1
                if not ahead.flags & NODLCKBLK:
                    if direct:
                        found.append(self._first(ahead))
                    if not _possible(ahead) & ~bars:
                        found.append(ahead.waiter)
                if not ahead.flags & _SPECIAL:
                    direct = False
                    if not bars & ~_blocking_modes(ahead):
                        return found  # that one waits for all further ahead, and for the holders
        if lock.mode == NONE:
            found.append(Holders(resource, bars))
        else:
            found += self._holders(resource, bars, lock)
        return found

    def _line(self, resource: Resource) -> tuple[list[Lock], dict[Lock, int]]:
        """Return the queue of a name, and the place of each request in it."""
        known = self._lines.get(resource)
        if known is None:
            line = [*resource.converting, *resource.waiting]
            known = self._lines[resource] = line, {lock: index for index, lock in enumerate(line)}
            self._looks += len(line)
        return known

    def _holders(self, resource: Resource, bars: int, lock: Lock | None = None) -> list[Node]:
        self._looks += len(resource.locks)
        return [
            other.waiter if _for_good(other, bars) else other
            for other in resource.locks.values()
            if _holds(other, bars) and other is not lock and not (other.flags & NODLCKBLK or other.cached)
        ]

    def on_cycles(self, roots: Iterable[Node]) -> Steps[list[Node]]:
        """Return the nodes of all cycles that can be reached. This is Tarjan's search for strongly connected
        components: depth first, each node once, without recursion.
        """
        found: list[Node] = []
        undecided: list[Node] = []
        places: dict[Node, int] = {}  # in ``undecided``; -1 when the node's component is known
        stack = [(-1, iter(roots))]  # the place of each node on the path, and the rest of its edges
        lowest = [_NOWHERE]  # for each of them: the lowest place that it leads to
        while True:
            yield self._cost()
            place, rest = stack[-1]
            node = next(rest, None)
            if node is None:
                if place < 0:
                    return found
                stack.pop()
                low = lowest.pop()
                if low < place:
                    lowest[-1] = min(lowest[-1], low)
                    continue
                while len(undecided) > place:
                    places[node := undecided.pop()] = -1
                    if low == place:
                        found.append(node)
                        yield 1
            elif node not in places:
                places[node] = len(undecided)
                stack.append((len(undecided), iter(self.successors(node))))
                undecided.append(node)
                lowest.append(_NOWHERE)
            elif 0 <= places[node] < lowest[-1]:
                lowest[-1] = places[node]

    def shortest_cycle(self, start: Node) -> Steps[list[Lock]]:
        """Return the queued locks on a shortest path from a node back to it, empty if there is none."""
        came: dict[Node, Node] = {}
        todo = deque([start])
        while todo:
            node = todo.popleft()
            new: list[tuple[tuple[int, bytes, Key], Node]] = []  # a heap, as a sort would be one long step
            last = isinstance(start, Lock) and node == start.waiter and start is self._first(start)
            for following in [start] if last else self.successors(node):  # its owner may have very many requests
                if following == start:
                    came[start] = node
                    return (yield from self._locks_back_from(start, came))
                if following not in came:
                    came[following] = node
                    heappush(new, (self._rank(following), following))
                yield self._cost()
            while new:
                todo.append(heappop(new)[1])
                yield _EDGE_COST
            yield self._cost()
        return []

    def _locks_back_from(self, start: Node, came: Mapping[Node, Node]) -> Steps[list[Lock]]:
        """Return the queued locks on a cycle; of a multi-lock the member that waits for the next one."""
        found: list[Lock] = []
        following = start
        while True:
            node = came[following]
            if isinstance(node, Lock):
                found.append(next(part for part in self.parts(node) if following in self.request(part)))
            if node == start:
                return found[::-1]
            following = node
            yield self._cost()

    def youngest(self, nodes: Iterable[Node]) -> Steps[Lock | None]:
        """Return the request among these nodes that was queued last."""
        found = None
        for node in nodes:
            if isinstance(node, Lock) and (found is None or self.age(node) > self.age(found)):
                found = node
            yield self._cost()
        return found

    def age(self, lock: Lock) -> tuple[int, int, Key]:
        """Return a sort key: the position at which the request began to wait, then its place in the queue."""
        return lock.wait_position, self._line(self._queued[lock.waiter][lock])[1][lock], lock.key

    def _rank(self, node: Node) -> tuple[int, bytes, Key]:
        """Return a sort key that is the same at every member."""
        if isinstance(node, Lock):
            return 0, self._name(node), node.key
        if isinstance(node, Holders):
            return 1, node.resource.name, (node.modes, 0, 0)
        return 2, b"", node

    def _name(self, lock: Lock) -> bytes:
        return self._queued[lock.waiter][lock].name


def has_cycle(queued: Queued) -> bool:
    """True if there is any cycle."""
    return bool(result_of(Graph(queued).on_cycles(queued)))


def find_cycle(queued: Queued, roots: Iterable[Key]) -> Steps[list[Lock]]:
    """Return a cycle that these owners are in or wait for: the queued locks on it in order, empty if there is none.

    It begins with the request that was queued last, of all requests on such cycles. Each waits for the next one or
    its owner, and the last for the first.
    """
    graph = Graph(queued)
    nodes = yield from graph.on_cycles(roots)
    lock = yield from graph.youngest(nodes)
    return [] if lock is None else (yield from graph.shortest_cycle(lock))


def cycle_through(queued: Queued, lock: Lock) -> Steps[list[Lock]]:
    """Return a cycle that begins with this queued lock, or with another member of its multi-lock."""
    graph = Graph(queued)
    return graph.shortest_cycle(graph.parts(lock)[0])
