"""The graph of who waits for whom: few edges for many, the same at every member, what it costs."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Hashable, Iterable
from itertools import count
from typing import Any

import pytest

from dlm.protocol.modes import (
    CONVDEADLK,
    CR,
    CW,
    EX,
    NL,
    NODLCKBLK,
    NODLCKWT,
    PR,
    PW,
)
from dlm.table.deadlocks import cycles as graph
from dlm.table.deadlocks.cycles import blockers, find_cycle
from dlm.table.grants.lock import Lock, Step
from dlm.table.grants.resource import Context, Resource
from dlm.table.messages import Kind, Message
from dlm.table.table import Membership, SendContents, Table
from dlm.table.turn_budget import result_of
from tests.dlm.graphs import SPECIAL, Names
from vsync.types.views import Member, RingId

RING = RingId(9, 1)


def edges(queued: graph.Queued) -> set[tuple[Any, Any]]:
    """The whole graph. Owners are keys, requests are steps."""
    found: set[tuple[Any, Any]] = set()
    for owner, mine in queued.items():
        for lock, resource in mine.items():
            if lock.flags & NODLCKWT:
                continue
            request = _request(lock, queued)
            found.add((owner, request))
            for other, ends in blockers(resource, lock):
                if not (other.flags & NODLCKBLK or other.cached):
                    found.add((request, other.waiter if ends else _request(other, queued)))
    return found


def _request(lock: Lock, queued: graph.Queued) -> Step:
    mine = queued[lock.waiter]
    first = graph.Graph(queued).parts(lock)[0]
    return Step.of(mine[first].name, first)


def circular(pairs: Iterable[tuple[Hashable, Hashable]]) -> bool:
    """Whether a graph has a circle: what has no edge left is taken away until nothing changes."""
    following: dict[Any, set[Any]] = defaultdict(set)
    for one, other in pairs:
        following[one].add(other)
    while True:
        ends = {node for nodes in following.values() for node in nodes} - {n for n in following if following[n]}
        if not ends:
            return any(following.values())
        for node in list(following):
            following[node] -= ends
            if not following[node]:
                del following[node]


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.long(except_every=3)
def test_the_edges_left_out_follow_from_the_others(seed: int) -> None:
    """Every request and every owner, not only those in circles: from the same nodes circles can be reached."""
    rng = random.Random(seed)
    found = 0
    for _ in range(80):
        names = Names(rng.randint(1, 4))
        special = rng.choice((0.0, 0.05, 0.2))
        for _ in range(rng.randint(5, 25)):
            names.random_step(rng, rng.randint(2, 6), special)
        queued = names.waits.queued
        whole = edges(queued)
        assert graph.has_cycle(queued) == circular(whole)
        for owner in sorted(queued):
            within = reachable(owner, whole)
            reaches = circular(pair for pair in whole if pair[0] in within)
            circle = result_of(find_cycle(queued, [owner]))
            assert bool(circle) == reaches
            if circle:
                found += 1
                check(circle, queued, within, whole)
    assert found > 20


def reachable(start: Any, pairs: set[tuple[Any, Any]]) -> set[Any]:
    following: dict[Any, set[Any]] = defaultdict(set)
    for one, other in pairs:
        following[one].add(other)
    seen, todo = {start}, [start]
    while todo:
        for node in following[todo.pop()] - seen:
            seen.add(node)
            todo.append(node)
    return seen


def check(circle: list[Lock], queued: graph.Queued, within: set[Any], whole: set[tuple[Any, Any]]) -> None:
    """Each waits for the next or its owner; the first is the last to have begun of all that are on any circle."""
    steps = {lock: Step.of(queued[lock.waiter][lock].name, lock) for mine in queued.values() for lock in mine}
    for one, other in zip(circle, [*circle[1:], circle[0]], strict=True):
        assert steps[other] in reachable(steps[one], whole)
    on_circles = [
        lock for lock, step in steps.items()
        if step in within and any(step in reachable(after, whole) for one, after in whole if one == step)
    ]  # fmt: skip
    assert circle[0] is max(on_circles, key=lambda lock: lock.wait_position)


def test_a_queue_of_thousands_is_searched_in_one_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """Readers and writers in one queue, whose owners hold what others want: each request is looked at once."""
    looked = edges_seen = 0
    request = graph.Graph.request

    def counting(self: Any, lock: Lock) -> list[Any]:
        nonlocal looked, edges_seen
        found = request(self, lock)
        looked, edges_seen = looked + 1, edges_seen + len(found)
        return found

    monkeypatch.setattr(graph.Graph, "request", counting)
    size = 3000
    names = Names(2)
    names.lock(0, 1)
    for owner in range(2, size):
        names.lock(0, owner, (EX, PR, CR, PW, CW)[owner % 5])
    names.lock(1, size)
    names.lock(1, size + 1)  # somebody waits for the last one
    names.lock(0, size)
    assert names.waits.may_be_in_cycle((1, 1, size))
    assert result_of(find_cycle(names.waits.queued, [(1, 1, size)])) == []
    assert looked <= size + 2
    assert edges_seen <= 8 * size


def test_a_publication_with_a_thousand_waiters_is_one_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    looked = 0
    request = graph.Graph.request

    def counting(self: Any, lock: Lock) -> list[Any]:
        nonlocal looked
        looked += 1
        return request(self, lock)

    monkeypatch.setattr(graph.Graph, "request", counting)
    names = Names(1)
    names.lock(0, 1)
    for owner in range(2, 1000):
        names.lock(0, owner)
    assert result_of(find_cycle(names.waits.queued, list(names.waits.queued))) == []
    assert looked <= 1000


def test_a_circle_of_thousands_of_names_needs_no_stack() -> None:
    size = 4000
    names = Names(size)
    for i in range(size):
        names.lock(i, i + 1)
    waits = [names.lock((i + 1) % size, i + 1) for i in range(size)]
    circle = result_of(find_cycle(names.waits.queued, [(1, 1, 1)]))
    assert len(circle) == size
    assert circle[0] is waits[-1]


def test_nothing_is_searched_for_those_who_cannot_be_in_a_circle() -> None:
    names = Names(2)
    names.lock(0, 1)
    names.lock(1, 2)
    names.lock(0, 2)
    names.lock(0, 3)
    assert not names.waits.may_be_in_cycle((1, 1, 1))  # waits for nothing
    assert not names.waits.may_be_in_cycle((1, 1, 3))  # nobody is behind it
    assert names.waits.may_be_in_cycle((1, 1, 2))  # 3 is behind it
    names.lock(1, 4, NL)
    assert not names.waits.may_be_in_cycle((1, 1, 4))


def test_blockers_for_people() -> None:
    names = Names(1)
    holder = names.lock(0, 1, PR)
    writer = names.lock(0, 2, EX)
    reader = names.lock(0, 3, PR)
    resource = names.resources[0]
    assert blockers(resource, writer) == [(holder, True)]
    assert blockers(resource, reader) == [(writer, False), (writer, True)]


# -- D6: the same everywhere -----------------------------------------------------------------------------------


class Replicas:
    """Three tables under one order: two from the beginning, one made anew from a snapshot now and then."""

    def __init__(self, names: list[bytes]) -> None:
        self.tables = [self._table(node) for node in (8, 9, 7)]
        self.serials = {1: 0, 2: 0}
        for name in names:
            for node in (1, 2):
                out = self.apply(node, Kind.LOCK, name, 9, 1, NL, 0, None, 0, "", 0, 9)
                for effect in out:
                    if isinstance(effect, SendContents):
                        self.apply(1, Kind.PUBLISH, *effect)
            if self.tables[0].names[name].owner:
                self._publish(name)

    @staticmethod
    def _table(me: int) -> Table:
        table = Table(me)
        table.begin_epoch(RING)
        table.members = {node: Membership(node, 1, RING) for node in (1, 2)}
        return table

    def _publish(self, name: bytes) -> None:
        """The owner is no table here: what it would say of its keeper."""
        keeper = Resource(Context(count(1 << 40).__next__))
        keeper.lock(Lock((1, 9, 1), NL, owner=9), [])
        self.apply(1, Kind.PUBLISH, name, self.tables[0].names[name].epoch, keeper.encode())

    def apply(self, node: int, kind: Kind, *body: Any) -> list[Any]:
        self.serials[node] += 1
        message = Message(kind, RING, self.serials[node], body)
        one, *others = [table.apply(Member(node, 1), message) for table in self.tables]
        assert one is not None
        assert all(other == one for other in others)
        assert len({table.encode() for table in self.tables}) == 1
        for table in self.tables:
            table.invariants()
        return one

    def renew(self) -> None:
        self.tables[2] = Table.decode(7, self.tables[0].encode(), 5)


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.long(except_every=3)
def test_d6_equal_victims_circles_and_tables_everywhere(seed: int) -> None:
    rng = random.Random(seed)
    names = [b"\0%d" % i for i in range(4)]
    replicas = Replicas(names)
    held: dict[tuple[int, int], bytes] = {}
    refused = 0
    for h in range(2, 500):
        if rng.random() < 0.1:
            replicas.renew()
        node, name, flags = rng.choice((1, 2)), rng.choice(names), sum(f for f in SPECIAL if rng.random() < 0.05)
        if rng.random() < 0.55 or not held:
            mode = rng.choice((CR, CW, PR, PW, EX))
            out = replicas.apply(
                node, Kind.LOCK, name, 1, h, mode, flags & ~CONVDEADLK, None, 0, "", 0, rng.randint(1, 3)
            )
            held[node, h] = name
        else:
            node, h = rng.choice(sorted(held))
            kind = rng.choice((Kind.UNLOCK, Kind.UNLOCK, Kind.CONVERT))
            mode = rng.choice((CR, CW, PR, PW, EX))
            out = replicas.apply(node, kind, held[node, h], 1, h, mode, flags, None)
            if kind is Kind.UNLOCK:
                del held[node, h]
        for effect in out:
            if effect.cycle:
                refused += 1
                assert effect.cycle[0].key == effect.key
                if effect.mode == -1 and effect.cycle[0].mode == -1:
                    held.pop((effect.key[0], effect.key[2]), None)
    assert refused > 10
