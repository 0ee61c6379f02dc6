"""An exhaustive model of which lock table continues (K4, K8, M15 to M22): three nodes that stop, crash and stall.

The product decides: the model writes the entries of the commit token, and calls ``evaluate``, ``decide_view`` and
``content_of``. It only imitates when a node leaves, what it saves, and what it remembers of a provisional table.

A copy of the table is the number of its last primary view. That is enough, as every copy of a view has all that was
confirmed there (M17, which ``keep_model`` covers). The model takes the worst case: each primary view that is not
provisional confirms something immediately, so no copy of an earlier view may continue afterwards.

A node that stops starts again immediately, as it may stay alone for any time. Only the order of ring numbers
matters, and the nodes are interchangeable. There are therefore few states, and the search covers histories of any
length. Views are atomic, so it leaves out pending views (K7). It also leaves out time, changes of the node list,
and all policies but ``majority``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from itertools import combinations
from typing import Any, NamedTuple

from dlm.table.copies.provisional import PROVISIONAL_ASIDE, Provisional
from dlm.table.copies.saved_table import SAVED_ASIDE, SavedSummary
from dlm.table.copies.surviving_state import StateSummary, ViewDecision, decide_view
from dlm.table.messages import TAG
from vsync.core.saved_state import Stamp, UnusableFile, content_of, file_pieces
from vsync.quorum.policy import evaluate
from vsync.types.views import NO_RING, Entry, Member, RingId, View

__all__ = ["LOST", "OUTDATED", "PROGRESS_RULES", "RULES", "Faults", "Model", "Result"]

RULES = {
    "view_stored": "K8: a node stores its last primary view",
    "confirms_nothing": "M22: a provisional table confirms nothing",
}
#: Without one of these, the table is lost although no node has crashed.
PROGRESS_RULES = {
    "hands_over": "M15: if a quorum stays, a stopping node waits until a staying member has the table",
    "waits_for_all": "M15: otherwise it waits until all members have the table",
    "counts_stops": "M16: a node saves its table unless the members without a STOP have a quorum",
    "saves_again": "M18: a node that stops before its first primary view saves its copy again",
    "yields": "M22: a table that starts empty while a node is absent is provisional",
}
OUTDATED, LOST = "an outdated table continues", "the table is lost"

NODES = 0, 1, 2
STAYS, WAITS, SAVES, SKIPS = range(4)  #: what a node does about a stop, by what it has heard in its view


class Node(NamedTuple):
    """Views and copies are ring numbers, and 0 means none."""

    ring: int = 0  #: its present view, if that is primary
    last_primary: int = 0  #: stored
    copy: int = 0  #: in memory; older than ``last_primary`` if the node has not caught up
    saved: int = 0  #: read from the file, until the first primary view
    file: int = 0  #: only if the product would read it again, although the node has committed to another ring
    displaced: int = 0  #: what it reports if its last primary view was provisional
    ring_size: int = 0  #: of its primary view, while no member has left that
    stop: int = STAYS

    @property
    def has_table(self) -> bool:
        return 0 < self.copy == self.last_primary


_RINGS = Node._fields.index("ring_size")  #: the fields before this one are ring numbers


class State(NamedTuple):
    nodes: tuple[Node, ...]
    confirmed: int  #: the last view that has confirmed something
    broken: str = ""


Steps = Iterator[tuple[str, State]]


@dataclass(frozen=True)
class Faults:
    """What can happen, any number of times, beside graceful stops and starts."""

    stalls: bool = False  #: a view may lack a running member of the previous one
    crashes: bool = False
    long_absences: bool = False  #: the wait of a provisional table ends, or one of its members stops
    lost_disks: bool = False
    abstainers: bool = False  #: any view may have a member that does not announce provisional tables

    @property
    def excuse_a_loss(self) -> bool:
        return self != Faults(stalls=self.stalls)


class Result(NamedTuple):
    states: int
    broken: str  #: empty if all promises hold
    run: list[str]  #: a shortest one that leads there
    outcomes: set[str]  #: of all primary views


def _with_node(state: State, index: int, node: Node) -> State:
    return state._replace(nodes=(*state.nodes[:index], node, *state.nodes[index + 1 :]))


def _simplified(state: State) -> State:
    """Close the gaps between ring numbers, and forget the size of a ring that a member has left."""
    for index, node in enumerate(state.nodes):
        if node.ring_size and node.ring_size != len(_ring_of(state, index)):
            state = _with_node(state, index, node._replace(ring_size=0))
    numbers = sorted({0, state.confirmed, *(number for node in state.nodes for number in node[:_RINGS])})
    nodes = tuple(Node(*map(numbers.index, node[:_RINGS]), *node[_RINGS:]) for node in state.nodes)
    return State(nodes, numbers.index(state.confirmed), state.broken)


def _ring_id(number: int) -> RingId:
    return RingId(number, 1) if number else NO_RING


def _ring_of(state: State, index: int) -> list[int]:
    """Return the nodes that are still in the view of this one."""
    ring = state.nodes[index].ring
    return [other for other in NODES if other == index or 0 < ring == state.nodes[other].ring]


class Model:
    """All rules, or all but one."""

    def __init__(self, faults: Faults, without: str = "") -> None:
        assert not without or without in RULES or without in PROGRESS_RULES
        self.faults, self.without = faults, without
        self._outcomes: set[str] = set()
        # Each model has its own caches, because a test may have changed the product.
        self._decide, self._can_read = cache(self._decision), cache(self._is_readable)

    def search(self) -> Result:
        """Visit all states, breadth first, until one breaks a promise."""
        first = State((Node(ring=1, last_primary=1, copy=1, ring_size=len(NODES)),) * len(NODES), confirmed=1)
        queue, seen, simplified = deque([(first, ())]), set[Any](), cache(_simplified)
        while queue:
            state, run = queue.popleft()
            for step, after in self._steps(state):
                if after.broken:
                    return Result(len(seen), after.broken, [*run, step], self._outcomes)
                after = simplified(after)
                if (key := (*sorted(after.nodes), after.confirmed)) not in seen:
                    seen.add(key)
                    queue.append((after, (*run, step)))
        return Result(len(seen), "", [], self._outcomes)

    def _obeys(self, rule: str) -> bool:
        return rule != self.without

    def _steps(self, state: State) -> Steps:
        for index, node in enumerate(state.nodes):
            for step, after in self._own_steps(node):
                yield f"node {index} {step}", _with_node(state, index, after)
            if node.ring_size:
                yield from self._ordered_steps(state, index, _ring_of(state, index))
        for size in range(1, len(NODES) + 1):
            for members in combinations(NODES, size):
                if self.faults.stalls or all(set(_ring_of(state, index)) <= set(members) for index in members):
                    yield self._view(state, members, is_mixed=not self._obeys("yields"))
                    if self.faults.abstainers and size > 1:
                        step, after = self._view(state, members, is_mixed=True)
                        yield f"with an abstainer, {step}", after

    # -- stops and starts

    def _own_steps(self, node: Node) -> Iterator[tuple[str, Node]]:
        """If a loss is excused, a node may stop at any moment, as it does when it gives up waiting."""
        stored = node.last_primary if self._obeys("view_stored") else 1
        may_stop = not node.ring or node.stop in (SAVES, SKIPS) or self.faults.excuse_a_loss
        if may_stop and (self.faults.long_absences or not node.displaced):
            content = node.copy if node.has_table else node.saved * self._obeys("saves_again")
            if content and node.stop != SKIPS:
                yield self._start("saves the table", stored, content * self._can_read(False))
            else:
                yield self._start("stops without saving", stored, node.file)
        if self.faults.crashes:
            yield self._start("crashes", stored, node.file)
        if self.faults.lost_disks:
            yield self._start("loses its disk", 0, 0)
        if self.faults.long_absences and node.displaced:
            yield "reaches the end of the empty table's wait", node._replace(displaced=0)

    def _start(self, end: str, last_primary: int, saved: int) -> tuple[str, Node]:
        """A node reads its file, and then commits to a ring of its own (M18)."""
        return f"{end}, and starts", Node(last_primary=last_primary, saved=saved, file=saved * self._can_read(True))

    def _is_readable(self, has_committed: bool) -> bool:
        stamp = Stamp("model", cluster_id=1, node=1, ring_seq=1)
        try:
            content_of(b"".join(file_pieces(stamp, [])), stamp._replace(ring_seq=1 + has_committed))
        except UnusableFile:
            return False
        return True

    def _ordered_steps(self, state: State, index: int, ring: list[int]) -> Steps:
        """These need a primary ring that no member has left."""
        node = state.nodes[index]
        if not node.has_table:
            after = _with_node(state, index, node._replace(copy=node.ring))
            yield f"node {index} gets the table", self._review_stops(after, ring)
        if node.stop == STAYS and not self.faults.excuse_a_loss:
            after = _with_node(state, index, node._replace(stop=WAITS))
            yield f"node {index} announces its stop", self._review_stops(after, ring)

    def _review_stops(self, state: State, ring: list[int]) -> State:
        """What ``FullStop`` concludes. It stays so until the next view, even if a member leaves meanwhile."""
        members = [state.nodes[index] for index in ring]
        staying = [node for node in members if node.stop == STAYS]
        if 2 * (len(staying) if self._obeys("counts_stops") else len(ring) - 1) > len(NODES):
            stop = SKIPS if any(node.has_table for node in staying) or not self._obeys("hands_over") else WAITS
        else:
            stop = SAVES if all(node.has_table for node in members) or not self._obeys("waits_for_all") else WAITS
        for index in ring:
            if state.nodes[index].stop != STAYS:
                state = _with_node(state, index, state.nodes[index]._replace(stop=stop))
        return state

    # -- views

    def _view(self, state: State, members: tuple[int, ...], *, is_mixed: bool) -> tuple[str, State]:
        """A stopping member announces its stop again in a later step."""
        nodes = [state.nodes[index]._replace(stop=STAYS, ring_size=0) for index in members]
        decision = self._decide(tuple(nodes), is_mixed)
        if decision is None:
            for index, node in zip(members, nodes, strict=True):
                state = _with_node(state, index, node._replace(ring=0))
            return f"a view of {members} has no quorum", state
        ring = 1 + max(state.confirmed, *(max(node[:_RINGS]) for node in state.nodes))
        for number, (index, node) in enumerate(zip(members, nodes, strict=True), 1):
            copy = ring if decision.is_complete(number) else node.copy if number in decision.lagging else 0
            displaced = decision.displaced.seq
            after = node._replace(ring=ring, last_primary=ring, copy=copy, saved=0, displaced=displaced)
            state = _with_node(state, index, after._replace(ring_size=len(members)))
        copies = {nodes[number - 1].copy for number in decision.continuing}
        copies |= {nodes[number - 1].saved for number in decision.restored}
        outcome = "saved" if decision.restored else "memory" if decision.full else "empty"
        if decision.is_provisional:
            outcome = "provisional"
        elif any(node.displaced for node in nodes) and copies == {state.confirmed}:
            outcome = f"yields to {outcome}"
        self._outcomes.add(outcome)
        return f"a view of {members}: {outcome}", self._judged(state, ring, copies, decision.is_provisional)

    def _judged(self, state: State, ring: int, copies: set[int], is_provisional: bool) -> State:
        """A copy that is newer than the last confirmation is of a provisional table, and so is empty."""
        if len(copies) > 1 or any(copy < state.confirmed for copy in copies):
            return state._replace(broken=OUTDATED)
        may_wait = is_provisional and self.faults.stalls
        if copies != {state.confirmed} and not may_wait and not self.faults.excuse_a_loss:
            return state._replace(broken=LOST)
        return state if is_provisional and self._obeys("confirms_nothing") else state._replace(confirmed=ring)

    def _decision(self, nodes: tuple[Node, ...], is_mixed: bool) -> ViewDecision | None:
        """Ask the product, with the members numbered from 1. Return ``None`` if they have no quorum."""
        entries = {n: self._entry(n, node, abstains=is_mixed and n == 1) for n, node in enumerate(nodes, 1)}
        members, quorum = tuple(entry.member for entry in entries.values()), evaluate(entries)
        ring = _ring_id(1 + max(node.last_primary for node in nodes))
        return decide_view(View(ring, members, (), (), quorum, False, "", entries)) if quorum.primary else None

    def _entry(self, number: int, node: Node, *, abstains: bool) -> Entry:
        last_primary = _ring_id(node.last_primary)
        summary = StateSummary(_ring_id(node.copy), complete=bool(node.copy), nodes=tuple(n + 1 for n in NODES))
        said = {TAG: summary.encode(), SAVED_ASIDE: b""}
        if node.saved:
            said[SAVED_ASIDE] = SavedSummary(_ring_id(node.saved), 0, b"", 0).encode()
        if not abstains:
            provisional = Provisional(last_primary, _ring_id(node.displaced))
            said[PROVISIONAL_ASIDE] = provisional.encode() if node.displaced else b""
        entry = Entry(Member(number, 1), _ring_id(node.ring), 1, said, len(NODES), nodes=len(NODES), first=1)
        return replace(entry, last_primary=last_primary, cluster_id=1) if node.last_primary else entry
