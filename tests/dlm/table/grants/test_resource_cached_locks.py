"""Cached locks in the table: a try waits until their node has looked at them, the search for deadlocks leaves them
out until then, and each has a block of fence numbers for itself (dlm/table/grants/resource.py, K14).
"""

from __future__ import annotations

from typing import Any

import pytest

from dlm.protocol.modes import EX, NL, PR, PW
from dlm.table.constants import FENCE_BLOCK
from dlm.table.messages import key_of
from dlm.table.names.directory import FenceReserve, Placement
from tests.dlm.bus import LEASE, Bus
from tests.dlm.scene import A, B, Scene

CACHED: dict[str, Any] = {"cache": True, "blocking": True, "fences": 16}
FORMS = ["shared", "private", "owned"]
KEY = key_of("default", b"R")


def bus_with(form: str) -> Bus:
    """A bus where R is shared, private to node 1, or will be owned by node 1 and asked for by others."""
    bus = Bus(3)
    if form == "shared":
        for keeper in (1, 2):
            bus.lock(keeper, mode=NL, session=2)
        bus.run()
    return bus


def held(bus: Bus, node: int = 1, mode: int = EX, **more: Any) -> tuple[int, int]:
    asked = bus.lock(node, mode=mode, **{**CACHED, **more})
    bus.run()
    assert bus.granted(asked[0])
    return asked


def other(form: str) -> dict[str, int]:
    """Who else asks: another client of the same node if the name is to stay private."""
    return {"node": 1, "session": 2} if form == "private" else {"node": 2, "session": 1}


def unlock(bus: Bus, h: int) -> None:
    bus.call(1, "unlock", h=h)
    bus.run()


def deliver(bus: Bus) -> None:
    """All have the requests, but no node has had a turn to look at its idle pages."""
    bus.sequence()
    bus.deliver()


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("idle", [True, False])
def test_a_try_gets_a_cached_lock_if_that_is_idle(form: str, idle: bool) -> None:
    bus = bus_with(form)
    _, h = held(bus)
    if idle:
        bus.end_use(1, h)
    asked, _ = bus.lock(**other(form), noqueue=True)
    bus.run()
    assert bus.granted(asked) if idle else bus.result(asked) == "again"
    assert bus[1].table.names[KEY].placement is (Placement.PRIVATE if form == "private" else Placement.SHARED)


@pytest.mark.parametrize("form", FORMS)
def test_a_try_that_meets_an_ordinary_lock_is_refused_at_once(form: str) -> None:
    bus = bus_with(form)
    bus.lock(1, blocking=True)
    asked, _ = bus.lock(**other(form), noqueue=True)
    bus.run()
    assert bus.result(asked) == "again"


def test_a_try_is_refused_when_one_of_two_readers_is_in_use() -> None:
    bus = bus_with("shared")
    _, one = held(bus, 1, PR)
    held(bus, 3, PR)
    bus.end_use(1, one)
    asked, _ = bus.lock(2, noqueue=True)
    bus.run()
    assert bus.result(asked) == "again"


def test_tries_behind_each_other_have_the_outcome_that_they_would_have_without_the_cached_lock() -> None:
    bus = bus_with("shared")
    _, h = held(bus)
    reader, _ = bus.lock(2, mode=PR, noqueue=True)
    second, _ = bus.lock(3, mode=PR, noqueue=True)
    writer, _ = bus.lock(3, mode=EX, noqueue=True)
    deliver(bus)
    assert bus.result(writer) == "again"
    bus.end_use(1, h)
    bus.run()
    assert bus.granted(reader)
    assert bus.granted(second)


def test_a_refused_try_holds_nobody_back() -> None:
    bus = bus_with("shared")
    held(bus, mode=PW)
    tried, _ = bus.lock(2, mode=EX, noqueue=True)
    behind, _ = bus.lock(3, mode=1)  # CR, behind the try
    deliver(bus)
    assert bus.result(behind) is None
    bus.run()
    assert bus.result(tried) == "again"
    assert bus.granted(behind)


@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("idle", [True, False])
def test_a_conversion_that_is_only_tried_gets_past_an_idle_lock(node: int, idle: bool) -> None:
    bus = bus_with("shared")
    _, h = held(bus, mode=PR)
    _, mine = bus.lock(node, mode=PR)
    bus.run()
    if idle:
        bus.end_use(1, h)
    asked = bus.call(node, "convert", h=mine, mode=EX, noqueue=True)
    bus.run()
    assert bus.granted(asked) if idle else bus.result(asked) == "again"


@pytest.mark.parametrize("idle", [True, False])
@pytest.mark.parametrize("form", FORMS)
def test_a_multi_lock_that_is_only_tried_gets_past_an_idle_lock(form: str, idle: bool) -> None:
    bus = bus_with(form)
    _, h = held(bus)
    if idle:
        bus.end_use(1, h)
    who = other(form)
    asked, _ = bus.lock_all(who["node"], b"Q", b"R", session=who["session"], noqueue=True)
    bus.run()
    assert bus.granted(asked) if idle else bus.result(asked) == "again"


def test_a_multi_lock_is_refused_if_another_of_its_names_is_in_use() -> None:
    bus = bus_with("shared")
    bus.end_use(1, held(bus)[1])
    bus.lock(3, b"Q")
    bus.run()
    asked, _ = bus.lock_all(2, b"Q", b"R", noqueue=True)
    bus.run()
    assert bus.result(asked) == "again"


def test_in_use_is_sent_once_also_for_a_conversion() -> None:
    bus = bus_with("shared")
    _, h = held(bus, mode=PR)
    asked, _ = bus.lock(2, noqueue=True)
    deliver(bus)
    sent = bus.submitted
    bus.call(1, "convert", h=h, mode=PR, blocking=True)
    bus.run()
    assert bus.result(asked) == "again"
    assert bus.submitted == sent + 2


def test_a_try_is_answered_after_a_view_in_which_the_node_was_not_primary() -> None:
    bus = bus_with("shared")
    held(bus)
    asked, _ = bus.lock(2, noqueue=True)
    deliver(bus)
    bus.view([1], primary=False)
    bus.view([1, 2, 3])
    bus.advance(LEASE)
    assert bus.result(asked) == "again"


def test_a_try_that_is_under_way_is_refused_when_its_node_loses_the_quorum() -> None:
    bus = bus_with("shared")
    held(bus)
    asked, _ = bus.lock(2, noqueue=True)
    deliver(bus)
    bus.view([2], primary=False)
    assert bus.result(asked) == "no_quorum"


# -- deadlocks -----------------------------------------------------------------------------------------------


def test_a_lock_that_may_be_idle_makes_no_circle() -> None:
    s = Scene(b"AB")
    _, idle = s.lock("a", A, **CACHED)
    _, used = s.lock("b", B)
    s.bus.end_use(1, idle)
    back = s.lock("a", B)
    waits = s.lock("b", A)
    assert s.found == {0}
    assert s.result(waits) == "granted"
    s.unlock("b", used)
    assert s.result(back) == "granted"


def test_a_circle_is_found_when_the_lock_turns_out_to_be_in_use() -> None:
    s = Scene(b"AB")
    s.lock("a", A, **CACHED)
    s.lock("b", B)
    first = s.send("b", A)
    deliver(s.bus)
    last = s.send("a", B)
    deliver(s.bus)
    assert s.found == {0}
    s.bus.run()
    assert s.result(last) == "deadlock"
    assert s.cycle(last) == [(b"B", 1, None, "EX"), (b"A", 2, None, "EX")]
    assert s.result(first) is None
    assert s.found == {1}


def test_who_waits_for_its_own_cached_lock_in_a_private_name_is_refused_when_that_is_in_use() -> None:
    bus = Bus(2)
    held(bus, owner=7)
    asked, _ = bus.lock(1, owner=7)
    assert bus.result(asked) == "deadlock"


# -- fences --------------------------------------------------------------------------------------------------


def block(bus: Bus, rid: int) -> range:
    """The numbers that a grant brought."""
    answer: Any = bus.result(rid)
    return range(answer["fence"], answer["fence"] + answer.get("fences", 1))


@pytest.mark.parametrize("form", FORMS)
def test_the_next_grant_has_a_number_above_the_whole_block(form: str) -> None:
    bus = bus_with(form)
    last = 0
    for turn in range(6):
        who = other(form) if turn % 2 else {"node": 1, "session": 1}
        rid, h = held(bus, **who)
        numbers = block(bus, rid)
        assert len(numbers) == 16
        assert numbers[0] > last
        last = numbers[-1]
        bus.call(who["node"], "unlock", who["session"], h=h)
        bus.run()
    plain, _ = bus.lock(3)
    bus.run()
    assert block(bus, plain)[0] > last
    assert len(block(bus, plain)) == 1


def test_the_block_of_a_waiter_is_taken_at_its_grant() -> None:
    bus = bus_with("shared")
    _, h = held(bus)
    first, waiting = bus.lock(2, **CACHED)
    second, _ = bus.lock(3)
    bus.run()
    unlock(bus, h)
    bus.call(2, "unlock", h=waiting)
    bus.run()
    assert block(bus, second)[0] == block(bus, first)[-1] + 1


def test_a_joiner_and_a_new_view_go_on_above_the_block() -> None:
    bus = bus_with("shared")
    rid, h = held(bus, fences=1024)
    bus.kill(3)
    bus.view([1, 2])
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.advance(3 * LEASE)
    after, _ = held(bus, 2, PR, name=b"S", fences=64)
    third, _ = bus.lock(3, b"S", PR, **CACHED)
    bus.run()
    assert block(bus, third)[0] > block(bus, after)[-1]
    unlock(bus, h)
    last, _ = bus.lock(3)
    bus.run()
    assert block(bus, last)[0] > block(bus, rid)[-1]
    assert len({node.table.last_fence for node in bus.alive()}) == 1


def test_the_block_of_a_dead_owner_is_below_what_follows() -> None:
    bus = Bus(3)
    rid, _ = held(bus, 1, fences=1024)
    asked, _ = bus.lock(2)
    bus.kill(1)
    bus.view([2, 3])
    bus.advance(2 * LEASE)
    assert block(bus, asked)[0] > block(bus, rid)[-1]


def test_an_owner_keeps_numbers_for_grants_that_take_one() -> None:
    fences = FenceReserve()
    fences.refill(1, FENCE_BLOCK)
    taken = 0
    while (first := fences.take()) and (more := fences.take_more(1023)):
        assert first == taken + 1
        taken = first + more
    assert taken == FENCE_BLOCK - FENCE_BLOCK // 3
    assert fences.is_low
    assert fences.left == FENCE_BLOCK - taken - 1
    fences.refill(10_001, FENCE_BLOCK)
    assert fences.take() == taken + 2
    assert fences.take_more(1023) == 1023


def test_numbers_of_one_grant_follow_each_other() -> None:
    fences = FenceReserve()
    fences.add(1, 1)
    fences.add(100, FENCE_BLOCK)
    assert fences.take() == 1
    assert fences.take_more(15) == 0, "those of another block are no continuation"
    assert fences.take() == 100
    assert fences.take_more(15) == 15
    assert fences.take() == 116


# -- arguments -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "wrong",
    [
        {"mode": NL},
        {"blocking": False},
        {"persistent": True},
        {"headque": True},
        {"fences": 3},
        {"fences": 2048},
        {"cache": False},
    ],
)
def test_only_plain_locks_are_cached(wrong: dict[str, Any]) -> None:
    bus = Bus(1)
    rid, _ = bus.lock(1, **{**CACHED, **wrong})
    assert bus.result(rid) == "invalid"


def test_a_conversion_is_not_cached() -> None:
    bus = Bus(1)
    _, h = bus.lock(1, blocking=True)
    bus.run()
    assert bus.result(bus.call(1, "convert", h=h, mode=PR, blocking=True, cache=True)) == "invalid"


def test_another_nodes_table_has_a_lock_as_cached_until_somebody_wants_it() -> None:
    bus = bus_with("shared")
    held(bus)

    def row() -> dict[str, Any]:
        answer: Any = bus.result(bus.call(2, "show", name=b"R", local=True))
        return next(each for each in answer["holders"] if each["mode"] == "EX")

    assert row()["cached"]
    bus.lock(2)
    bus.run()
    assert not row()["cached"]
