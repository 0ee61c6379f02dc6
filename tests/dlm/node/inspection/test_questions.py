"""``ls`` and ``show`` have one answer at every node, message by message."""

from __future__ import annotations

import random
from typing import Any

import pytest

from dlm.node.inspection import questions
from dlm.node.locks.handles import LOCKS_PER_NAME
from dlm.node.service import MAX_PROGRAM
from dlm.protocol.arguments import MAX_NAME, MAX_VALUE_LIMIT
from dlm.protocol.modes import EX, NL, PR
from dlm.table.messages import Kind
from tests.dlm.asking import answer, ask
from tests.dlm.bus import LEASE, MS, Bus
from vsync.errors import Backpressure
from vsync.service import Credentials
from vsync.types.views import MAX_MESSAGE


@pytest.fixture
def bus() -> Bus:
    """Node 1 holds R, which is private, with handle 1."""
    bus = Bus()
    bus.lock(1)
    bus.run()
    return bus


def nodes(queue: Any) -> list[int]:
    return [lock["node"] for lock in queue]


@pytest.mark.parametrize("verb", ["show", "ls", "show_fresh", "ls_fresh"])
def test_all_nodes_say_the_same_of_a_private_name_and_the_table_stays(bus: Bus, verb: str) -> None:
    bus.call(1, "convert", h=1, mode=EX, value=b"v", valblk=True)
    bus.lock(1, session=2)
    before = bus[1].table.digest()
    found = [ask(bus, node, verb) for node in (1, 2, 3)]
    assert found[0] == found[1] == found[2]
    row = found[0][0] if verb.startswith("ls") else found[0]
    assert (nodes(row["holders"]), nodes(row["waiters"]), row["value"]) == ([1], [1], b"v")
    assert bus[1].table.digest() == before


def test_a_released_name_is_free_at_once(bus: Bus) -> None:
    bus.call(1, "unlock", h=1)
    assert [(ask(bus, node), ask(bus, node, "ls")) for node in (1, 2)] == [("unknown", [])] * 2


def test_a_fresh_answer_has_a_grant_that_the_node_has_not_delivered_yet(bus: Bus) -> None:
    rid, _ = bus.lock(1, b"new")
    bus.sequence()
    bus.deliver(1)
    assert bus.granted(rid)
    assert bus.result(bus.call(2, "show", name=b"new")) == "unknown"
    assert nodes(ask(bus, 2, "show_fresh", name=b"new")["holders"]) == [1]


def test_the_time_of_a_lock_stays_when_another_node_tries_or_joins(bus: Bus) -> None:
    since = bus.now
    bus.advance(500 * MS)
    bus.lock(2, noqueue=True)
    bus.run()
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.advance(500 * MS)
    assert [ask(bus, node)["holders"][0]["since_us"] for node in (1, 2, 3)] == [since] * 3
    assert bus.result(bus.call(2, "show", name=b"R"))["state"] == "shared"  # it asks only once


def test_times_are_on_the_clock_of_the_node_that_was_asked(bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
    at = bus[2].service._at
    monkeypatch.setattr(bus[2].service, "_at", lambda now: at(now + 10**9))
    since = bus.now + 10**9
    for delay in (0, 3 * MS):
        rid = bus.call(2, "show", name=b"R")
        bus.now += delay
        assert answer(bus, rid)["holders"][0]["since_us"] == since


def test_a_question_waits_for_a_handover(bus: Bus) -> None:
    bus.lock(2)
    before = bus.call(3, "show", name=b"R")
    bus.sequence()
    bus.deliver()
    during = bus.call(3, "show", name=b"R")
    for row in (answer(bus, before), answer(bus, during)):
        assert (nodes(row["holders"]), nodes(row["waiters"])) == ([1], [2])


def test_a_question_that_a_view_drops_is_asked_again(bus: Bus) -> None:
    asked = [bus.call(2, verb, name=b"R") for verb in ("show", "show_fresh")]
    bus.sequence()
    bus.view([1, 2, 3])
    assert [nodes(answer(bus, rid)["holders"]) for rid in asked] == [[1], [1]]


def test_a_fresh_answer_does_not_say_free_while_a_vanished_holder_has_its_lease(bus: Bus) -> None:
    plain, fresh = (bus.call(2, verb, name=b"R") for verb in ("show", "show_fresh"))
    bus.kill(1)
    bus.view([2, 3])
    assert answer(bus, plain) == "unknown"
    assert bus.valid_handles()
    assert answer(bus, fresh) == "unknown"
    assert not bus.valid_handles()


def test_without_a_majority_there_is_no_fresh_answer(bus: Bus) -> None:
    plain, fresh = (bus.call(2, verb, name=b"R") for verb in ("show", "show_fresh"))
    bus.view([2])
    assert answer(bus, plain)["holders"] is None
    assert answer(bus, fresh) == bus.result(bus.call(2, "ls_fresh")) == "no_quorum"


def test_a_question_ends_if_the_owner_never_answers(bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bus[1].service.questions, "deliver", lambda *_: None)
    rid = bus.call(2, "show", name=b"R")
    bus.advance(questions.PATIENCE_US)
    assert answer(bus, rid)["holders"] is None


def test_a_full_send_queue_only_delays_the_answer(bus: Bus) -> None:
    def full(payload: bytes, safe: bool = False) -> None:
        raise Backpressure("full")

    bus[1].host.submit = full
    rid = bus.call(2, "show", name=b"R")
    bus.run()
    assert bus.result(rid) is None
    del bus[1].host.submit
    assert nodes(answer(bus, rid)["holders"]) == [1]


def test_many_questions_take_turns_and_end_with_their_session(bus: Bus) -> None:
    asked = [bus.call(2, "show", name=b"R") for _ in range(30)]
    assert bus.kinds(2) == [Kind.QUESTION] * questions.AT_ONCE
    assert all(answer(bus, rid)["holders"] for rid in asked)
    asked = [bus.call(2, "show", name=b"R") for _ in range(30)]
    bus.close(2)
    bus.run()
    assert not any(map(bus.result, asked))
    assert not bus[2].service.questions.turns.begun


def test_a_list_goes_on_behind_many_released_names(bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions, "PAGE_NAMES", 4)
    handles = [bus.lock(1, b"A%d" % number)[1] for number in range(10)]
    bus.run()
    assert [row["name"] for row in ask(bus, 2, "ls", after=b"A3", limit=2)] == [b"A4", b"A5"]
    for h in handles:
        bus.call(1, "unlock", h=h)
    assert [row["name"] for row in ask(bus, 2, "ls")] == [b"R"]


@pytest.mark.long
def test_the_largest_answer_fits_into_one_message(bus: Bus) -> None:
    args = {"name": b"n" * MAX_NAME, "space": "s" * 64}
    bus[1].service.open(3, Credentials(4_000_000, 0, 0, "\U0001f512" * MAX_PROGRAM), bus.now)
    ask(bus, 1, "space_create", session=3, value_limit=MAX_VALUE_LIMIT, **args)
    bus.h = 1 << 62
    handles = [bus.lock(1, session=3, **args)[1] for _ in range(LOCKS_PER_NAME)]
    bus.run()
    bus.call(1, "convert", 3, h=handles[0], mode=EX, value=bytes(MAX_VALUE_LIMIT), valblk=True)
    assert len(ask(bus, 2, **args)["waiters"]) == LOCKS_PER_NAME - 1
    assert MAX_MESSAGE // 2 < max(len(payload) for _, payload in bus[1].ring.log) < MAX_MESSAGE * 0.9


@pytest.mark.parametrize("verb", ["show", "ls", "show_fresh", "ls_fresh"])
def test_a_closed_lockspace_stays_closed(bus: Bus, verb: str) -> None:
    ask(bus, 1, "space_create", space="web", permissions=0o600)
    bus.call(1, "unlock", h=1)
    bus.lock(1, space="web")
    bus.run()
    bus[2].service.open(3, Credentials(7, 54321, 54321, "other"), bus.now)
    assert ask(bus, 2, verb, session=3, space="web") == "permission"
    assert ask(bus, 2, verb, session=3) in ([], "unknown")


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("idle", [False, True])
@pytest.mark.parametrize("verb", ["show", "show_fresh"])
@pytest.mark.parametrize("node", [1, 2])
def test_a_question_shows_a_cached_lock_only_if_it_is_in_use(
    shared: bool, idle: bool, verb: str, node: int
) -> None:
    bus = Bus()
    _, h = bus.lock(1, cache=True, blocking=True)
    if shared:
        bus.call(3, "unlock", h=bus.lock(3, mode=NL)[1])
    bus.run()
    if idle:
        bus.end_use(1, h)
    row = ask(bus, node, verb)
    assert row == "unknown" if idle else not row["holders"][0]["cached"]
    assert not bus[1].pushes


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.long(except_every=3)
def test_a_fresh_answer_has_what_was_held_throughout_and_nothing_released_before(seed: int) -> None:
    bus, rng = Bus(), random.Random(seed)
    asked: dict[int, tuple[set[int], set[int]]] = {}
    unlocks: dict[int, int] = {}

    def held() -> set[int]:
        return {who[2] for who, _ in bus.valid_handles()}

    def check() -> None:
        for rid in [rid for rid in asked if bus.result(rid) is not None]:
            before, released = asked.pop(rid)
            shown = {lock["h"] for row in bus.result(rid) for lock in row["holders"]}
            assert before & held() <= shown
            assert not shown & released

    for _ in range(400):
        node, draw = rng.randint(1, 3), rng.random()
        if draw < 0.15:
            bus.lock(node, b"%d" % rng.randrange(node * 4), rng.choice([PR, EX]), noqueue=True)
        elif draw < 0.25 and bus.handles:
            member, _, h = rng.choice(sorted(bus.handles))
            if bus[member.node].service.replica.open:
                unlocks[bus.call(member.node, "unlock", h=h)] = h
        elif draw < 0.35:
            known = held(), {h for rid, h in unlocks.items() if bus.result(rid) == {}}
            asked[bus.call(node, "ls_fresh")] = known
        elif draw < 0.36:
            bus.view([1, 2, 3], rng=rng)
        else:
            bus.sequence(node)
            bus.deliver(node, count=rng.randint(1, 9))
            bus.now += MS
            bus.work()
        check()
    bus.advance(LEASE)
    check()
    assert not asked
