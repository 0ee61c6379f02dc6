"""Deadlock searches, replays, releases and a node's own leaving take short turns. Work is counted in calls."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from dlm.protocol.modes import CACHE, EX, NL, NOORDER, NOQUEUE, NOTIFY, PR
from dlm.table.copies.catch_up import ReplayLog
from dlm.table.copies.state_transfer import Joiner
from dlm.table.grants.resource import Resource
from dlm.table.lockspace_options import PLAIN
from dlm.table.lockspaces import CREATE
from dlm.table.messages import Kind, Message
from dlm.table.names.directory import SHARED
from dlm.table.turn_budget import ITEM_COST, UNLIMITED, run_for
from tests.dlm.crowded import Crowded
from tests.dlm.graphs import Names
from tests.dlm.ordered import Order, apply_all
from tests.dlm.queued import Queued
from tests.dlm.turns import turns_of

PORTION = 16 * ITEM_COST


def assert_in_portions(few: list[Any], many: list[Any]) -> None:
    """``many`` are the turns for four times as many locks."""
    assert sum(many) < 5 * sum(few)
    assert max(many) < 1.5 * max(few)


class Twins:
    """Two equal tables with a lockspace ``s``. One of them does a long event in portions, one in one step."""

    def __init__(self) -> None:
        self.order = Order(random.Random(1), ())
        self.table, self.other = self.order.first(1), self.order.first(1)
        self.send(1, Kind.SPACE_CREATE, "s", 1, 1, CREATE, 0, 0, 0o666, 32, PLAIN)

    def send(self, node: int, kind: Kind, *body: Any) -> None:
        event = self.order.message(node, kind, body)
        assert self.table.apply(*event) == self.other.apply(*event)

    def shared(self, name: object) -> bytes:
        key = f"s\0{name}".encode()
        for table in self.table, self.other:
            if key not in table.names:
                table.add(key, SHARED, 0).resource = Resource(table.context, key)
        return key

    def lock(self, node: int, key: bytes, mode: int = EX, flags: int = 0, owner: int = 0, count: int = 1) -> None:
        for _ in range(count):
            self.order.h += 1
            self.send(node, Kind.LOCK, key, 1, self.order.h, mode, flags, None, 7, "p", 0, owner or self.order.h)

    def long(self, node: int, kind: Kind, *body: Any) -> list[int]:
        event = self.order.message(node, kind, body)
        jobs: list[Iterator[int]] = []
        effects = self.table.apply(*event, jobs.append)
        turns = turns_of(partial(run_for, *jobs, PORTION))
        assert effects == self.other.apply(*event)
        assert self.table.digest() == self.other.digest()
        self.table.invariants()
        return turns


def one_long_cycle(count: int) -> list[int]:
    twins = Twins()
    for node, shift in (2, 0), (1, 0), (1, 1):
        for number in range(count):
            twins.lock(node, b"s\0%d" % ((number + shift) % count), owner=number + 1)
    turns = twins.long(2, Kind.GOODBYE)
    assert twins.table.waits.found == 1
    return turns


def many_behind_a_cycle(count: int) -> list[int]:
    twins = Twins()
    for node, name, owner in (2, b"a", 1), (2, b"b", 1), (1, b"a", 1), (1, b"b", 2), (1, b"b", 1), (1, b"a", 2):
        twins.lock(node, b"s\0" + name, owner=owner)
    for number in range(3, count):
        for node, owner in (2, 1), (1, number - 1), (1, number):
            twins.lock(node, b"s\0%d" % number, owner=owner)
    turns = twins.long(2, Kind.GOODBYE)
    assert twins.table.waits.found == 1
    return turns


def one_owner_waits_everywhere(count: int) -> list[int]:
    twins = Twins()
    for number in range(count):
        for node, owner in (2, 1), (3, 1), (1, 1), (1, 2):
            twins.lock(node, b"s\0%d" % number, owner=owner)
    turns = twins.long(2, Kind.GOODBYE)
    assert (twins.table.waits.searches, twins.table.waits.found) == (1, 0)
    return turns


@pytest.mark.long
@pytest.mark.parametrize("event", [one_long_cycle, many_behind_a_cycle, one_owner_waits_everywhere])
def test_the_search_for_deadlocks(event: Callable[[int], list[int]]) -> None:
    """The smaller table must also fill a whole turn, and a turn scans up to ``PORTION`` names."""
    assert_in_portions(event(PORTION), event(4 * PORTION))


@pytest.mark.parametrize(("kind", "body"), [(Kind.GOODBYE, ()), (Kind.SPACE_RELEASE, ("s", 1, 1, 2))])
def test_a_joiner_replays_a_long_event(kind: Kind, body: tuple[Any, ...]) -> None:
    def replay(count: int) -> list[int]:
        twins, kept = Twins(), ReplayLog()
        for number in range(count):
            twins.lock(2, twins.shared(number))
            twins.lock(1, twins.shared(number), PR)
        ring = twins.table.ring
        joiner = Joiner(ring, 3, 0)
        joiner.on_chunk(Message(Kind.CHUNK, ring, 0, (*ring, 0, True, twins.table.encode())))
        while not joiner.catch_up(UNLIMITED, 0, kept)[1]:
            pass
        later = 1, Kind.LOCK, (b"s\0%d" % (count - 1), 2, 1, PR, 0, None)
        for position, event in enumerate([twins.order.message(2, kind, body), twins.order.message(*later)]):
            joiner.log(position, *event)
            twins.table.apply(*event)
        turns = turns_of(partial(joiner.catch_up, 4 * ITEM_COST, 0, kept))
        assert joiner.table.digest() == twins.table.digest()
        return turns

    assert_in_portions(replay(100), replay(400))


def test_a_release_during_a_clean_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 8 * ITEM_COST)

    def release(count: int) -> list[float]:
        bus = Crowded(count)
        bus[3].service.replica.backlog.portion = PORTION
        bus.kill(1)
        bus.view([2, 3])
        apply_all(bus[2].table)
        rid = bus.call(2, "space_release", space="s")
        for name in "deliver", "fire":
            setattr(bus[3].service, name, partial(bus.turn, getattr(bus[3].service, name)))
        bus.sequence()
        bus.deliver()
        assert bus[3].service.replica.backlog.busy
        bus.run()
        assert bus.result(rid) == {}
        bus.check_at_rest()
        return bus.turns

    assert_in_portions(release(100), release(400))


def test_a_leaving_node_replies_before_its_goodbye(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 8 * ITEM_COST)

    def leave(count: int) -> list[float]:
        bus = Queued(count)
        service = bus[1].service
        generation, _ = service.lease(1)
        bus.turn(service.leaving, bus.now)
        while not all(map(bus.result, bus.waiting)):
            bus.tokens()
            assert service.lease(1) == (generation + 1, 0)
            assert Kind.GOODBYE not in bus.kinds(1)
            assert not service.may_leave()
            bus.turn(service.fire, bus.now)
        bus.run()
        assert set(map(bus.result, bus.waiting)) == {"lost"}
        assert service.may_leave()
        assert bus[2].table.members[1].said_goodbye
        bus.check_at_rest()
        return bus.turns

    assert_in_portions(leave(50), leave(200))


@pytest.mark.parametrize("members", [[1, 3], [1]])
def test_a_node_leaves_in_the_middle_of_a_view(members: list[int]) -> None:
    bus = Queued(60)
    bus.kill(2)
    bus.view(members)
    service = bus[1].service
    service.leaving(bus.now)
    assert not any(map(bus.result, bus.waiting))
    assert not service.may_leave()
    bus.run()
    bus.tokens()
    assert set(map(bus.result, bus.waiting)) == {"lost"}
    assert service.lease(1)[1] == 0
    assert service.may_leave()


# -- many locks on one name ------------------------------------------------------------------------------------

#: (node, mode, flags, many of them?)
ONE_NAME = {
    "readers": [(2, EX, 0, False), (1, PR, NOTIFY, True)],
    "writers": [(2, PR, 0, True), (1, EX, NOTIFY, True), (2, EX, 0, True)],
    "overtakers": [(2, EX, 0, False), (1, PR, 0, False), (1, EX, NOORDER, True), (1, PR, NOORDER, True)],
    "tries": [(2, NL, 0, False), (3, EX, CACHE, False), (1, PR, NOQUEUE, True)],
}


@pytest.mark.parametrize("case", ONE_NAME)
def test_the_work_on_one_name_is_linear(case: str) -> None:
    def work(count: int) -> int:
        twins = Twins()
        key = twins.shared("a")
        twins.lock(3, key, NL)
        for node, mode, flags, many in ONE_NAME[case]:
            twins.lock(node, key, mode, flags, count=count if many else 1)
        return sum(twins.long(2, Kind.GOODBYE))

    assert work(200) < 4.5 * work(50)


def handover(twins: Twins, count: int) -> None:
    twins.lock(2, b"s\0a")
    for mode in PR, EX:
        twins.lock(1, b"s\0a", mode, NOTIFY if mode == EX else 0, count=count // 2)


def multilocks(twins: Twins, count: int) -> None:
    twins.lock(2, twins.shared("a"))
    for h in range(2, 2 * count, 2):
        asked = tuple((twins.shared(name), PR, NOTIFY) for name in ("a", f"b{h}"))
        twins.send(1, Kind.LOCK_ALL, 1, h, asked, 7, "p", 0, h)


@pytest.mark.parametrize("fill", [handover, multilocks])
def test_costly_work_on_one_name_takes_many_turns(fill: Callable[[Twins, int], None]) -> None:
    twins = Twins()
    fill(twins, 300)
    turns = twins.long(2, Kind.GOODBYE)
    assert max(turns) < sum(turns) / 10


def test_one_pass_grants_in_the_order_of_the_definition(monkeypatch: pytest.MonkeyPatch) -> None:
    def states() -> Iterator[tuple[Any, ...]]:
        rng = random.Random(1)
        for _ in range(100):
            names = Names(1)
            for _ in range(50):
                names.random_step(rng, 6, 0.4)
                yield names.resources[0].encode()

    fast = list(states())
    monkeypatch.setattr("dlm.table.grants.resource._grant_with_noorder", lambda *_: None)
    assert list(states()) == fast
