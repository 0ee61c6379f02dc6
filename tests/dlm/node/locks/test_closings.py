"""Clients with many locks that go: their locks go a few at a time, and nobody can tell the difference."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from dlm.protocol.modes import EX, NL, PR
from dlm.table import turn_budget
from dlm.table.messages import Kind, decode, key_of
from dlm.table.names.packing import contents
from dlm.table.table import Table
from dlm.table.turn_budget import ITEM_COST, UNLIMITED, BackgroundJobs
from tests.dlm.bus import LEASE, Bus
from tests.dlm.forms import share
from vsync.service import Credentials

SOME = 10  #: in a turn
MANY = 95


@pytest.fixture(autouse=True)
def short_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", SOME * ITEM_COST)


def locks_of(table: Table, node: int) -> int:
    """How many a node has, in all names that are visible here."""
    found = (contents(key, name) for key, name in table.names.items())
    return sum(lock.key[0] == node for resource in found if resource for lock in resource.locks.values())


def holding(nodes: int = 3, persistent: bool = False) -> Bus:
    """Session 1 of node 1 has many locks, half of them in names that node 2 knows."""
    bus = Bus(nodes)
    for number in range(MANY):
        if number % 2:
            bus.lock(2, b"n%d" % number, NL)
    bus.run()
    for number in range(MANY):
        bus.lock(1, b"n%d" % number, EX, persistent=persistent)
    bus.run()
    assert locks_of(bus[1].table, 1) == MANY
    return bus


def turns_to_close(bus: Bus) -> int:
    """Fire until nothing is left to be closed; not more than some locks go in a turn."""
    service, turns = bus[1].service, 0
    while service.jobs:
        assert service.next_deadline() == bus.now
        ended = bus.kinds(1).count(Kind.END)
        before = locks_of(service.table, 1)
        service.fire(bus.now)
        assert before - locks_of(service.table, 1) <= SOME
        assert bus.kinds(1).count(Kind.END) - ended <= 1
        turns += 1
    return turns


class TestChores:
    def test_each_gets_its_share(self) -> None:
        done: list[str] = []

        def job(name: str, items: int) -> Iterator[int]:
            for _ in range(items):
                done.append(name)
                yield ITEM_COST

        chores = BackgroundJobs()
        chores.add(job("a", 6))
        chores.add(job("b", 3))
        assert chores.run(4 * ITEM_COST) == 0
        assert done == ["a", "a", "b", "b"]
        assert chores.run(4 * ITEM_COST) == ITEM_COST
        assert done[4:] == ["a", "a", "b"]
        assert chores
        assert chores.run() == UNLIMITED - 2 * ITEM_COST
        assert done[7:] == ["a", "a"]
        assert not chores

    def test_a_large_step_is_the_last_one(self) -> None:
        chores = BackgroundJobs()
        chores.add(iter([100, 1, 1]))
        assert chores.run(10) == -90
        assert chores


def test_a_session_with_many_locks_ends_a_few_at_a_time() -> None:
    bus = holding()
    bus.close(1)
    assert 0 < MANY - locks_of(bus[1].table, 1) <= SOME
    assert turns_to_close(bus) >= MANY / SOME - 1
    bus.run()
    assert all(locks_of(bus[node].table, 1) == 0 for node in (1, 2, 3))
    bus.check_at_rest()


def test_a_session_with_few_locks_ends_at_once() -> None:
    bus = Bus()
    for number in range(SOME - 1):
        bus.lock(1, b"n%d" % number, EX)
    bus.run()
    bus.close(1)
    assert locks_of(bus[1].table, 1) == 0
    bus.run()
    assert not bus[1].service.jobs
    bus.check_at_rest()


def test_end_messages_have_so_many_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 1000 * ITEM_COST)
    monkeypatch.setattr("dlm.node.locks.closings.END_BATCH", SOME)
    bus = holding()
    bus.close(1)
    bus[1].service.fire(bus.now)
    assert bus.kinds(1).count(Kind.END) == -(-(MANY // 2) // SOME)
    bus.run()
    assert locks_of(bus[2].table, 1) == 0
    bus.check_at_rest()


def test_a_grant_meanwhile_goes_as_well() -> None:
    """A request of the closed session is granted before its turn has come: nobody is told, and it ends."""
    bus = holding()
    _, held = bus.lock(2, b"last", EX)
    bus.run()
    bus.lock(1, b"last", EX)
    bus.run()
    bus.close(1)
    bus[1].service.fire(bus.now)
    bus.call(2, "unlock", h=held)
    bus.sequence(2)
    bus.deliver()
    assert any(key[0] == 1 for key in bus[2].table.names[b"\0last"].resource.locks)
    bus.run()
    assert not any(name.resource and name.resource.locks_per_node.get(1) for name in bus[2].table.names.values())
    bus.check_at_rest()


def test_the_life_ends_meanwhile() -> None:
    """The handles of the former life are nothing in the new one, and are not counted any more."""
    bus = holding()
    bus.close(1)
    bus[1].service.fire(bus.now)
    bus.view([1])
    bus.view([2, 3])
    bus.advance(2 * LEASE)
    bus.view([1, 2, 3])
    bus.run()
    assert not bus[1].service.jobs
    assert not bus[1].service.sessions.counts.total
    assert locks_of(bus[2].table, 1) == 0
    bus.check_at_rest()


def test_a_lockspace_that_is_closed_is_empty_when_the_client_is_told() -> None:
    bus = holding()
    rid = bus.call(1, "space_close", space="default")
    turns = 0
    while bus.result(rid) is None:
        bus[1].service.fire(bus.now)
        turns += 1
    assert turns >= MANY / SOME - 1
    assert not bus[1].service.jobs
    bus.run()
    assert locks_of(bus[1].table, 1) == 0
    bus.check_at_rest()


def test_orphans_are_all_there_for_who_looks_for_them() -> None:
    """P1, P4: whoever drops a process's orphans just after its session has gone finds all of them."""
    bus = holding(persistent=True)
    bus.close(1)
    rid = bus.call(1, "purge", session=2, pid=0)
    bus.run()
    assert bus.result(rid) == {"purged": MANY}
    assert locks_of(bus[2].table, 1) == 0
    bus.check_at_rest()


def test_an_orphan_can_be_adopted_just_after_its_session_has_gone() -> None:
    bus = holding(persistent=True)
    bus.close(1)
    rid, _ = bus.lock(1, b"n%d" % (MANY - 1), EX, session=2, orphan=True)
    bus.run()
    assert bus.granted(rid)


def test_a_node_that_leaves_has_nothing_left_to_close() -> None:
    bus = holding()
    bus.lock(2, b"n0", PR)
    bus.close(1)
    bus[1].service.fire(bus.now)
    bus[1].service.leaving(bus.now)
    assert not bus[1].service.jobs
    bus.run()
    assert bus[1].service.may_leave()
    assert locks_of(bus[2].table, 1) == 0


def test_a_deferred_multilock_is_not_answered_while_its_session_is_being_closed(monkeypatch) -> None:
    """The close has come to its first part only."""
    bus = Bus()
    bus.lock(1, b"a", NL, session=2)  # so it is known to be free, and only the second part waits
    bus.run()
    bus.kill(3)
    bus.view([1, 2])
    rid, _ = bus.lock_all(1, b"a", b"b")
    bus.run()
    assert bus.result(rid) is None  # it waits for the leases of node 3
    service = bus[1].service
    monkeypatch.setattr(turn_budget, "TURN_BUDGET", 1)
    bus.close(1)
    assert service.sessions.counts.total == 2
    monkeypatch.undo()
    bus.now += 2 * LEASE
    bus.tokens()
    bus.advance(LEASE)
    assert bus.result(rid) is None
    again, _ = bus.lock_all(2, b"a", b"b")
    bus.run()
    assert bus.granted(again)


def test_many_sessions_of_one_user_that_end_together_do_not_delay_those_of_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("dlm.node.locks.closings.WINDOW", 5)
    bus, names, crowd, other = Bus(), [b"a", b"b", b"c", b"d", b"e"], range(10, 20), 20
    share(bus, *names)
    for session in (*crowd, other):
        bus[1].service.open(session, Credentials(session, 1000 + (session == other), 1), bus.now)
        bus.lock_all(1, *[(name, PR) for name in names], session=session)
    bus.run()
    sent = bus.submitted
    for session in crowd:
        bus.close(1, session)
    assert bus.submitted == sent + 1
    bus.close(1, other)
    assert bus.submitted == sent + 2
    bus.advance(LEASE)
    assert not any(
        lock.mode == PR
        for name in names
        for lock in bus[3].table.find(key_of("default", name)).resource.locks.values()
    )


def readers(bus: Bus, counts: dict[int, int]) -> None:
    """Let these sessions of one user at node 1 have so many locks on replicated names."""
    names = [b"n%d" % number for number in range(max(counts.values()))]
    share(bus, *names)
    for session, count in counts.items():
        if session not in bus[1].service.sessions:
            bus[1].service.open(session, Credentials(session, 1000, 1), bus.now)
        bus.lock_all(1, *[(name, PR) for name in names[:count]], session=session)
    bus.run()


def ends_of(bus: Bus) -> list[int]:
    """Return the session of each END that node 1 has sent."""
    messages = [decode(payload) for _, payload in bus[1].ring.log]
    return [message.body[0] for message in messages if message.kind == Kind.END]


@pytest.fixture
def small_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the default values too, one turn fills one END, and that fills the window."""
    for name in ("WINDOW", "END_BATCH"):
        monkeypatch.setattr(f"dlm.node.locks.closings.{name}", SOME)


@pytest.mark.usefixtures("small_window")
@pytest.mark.parametrize("turn", [SOME, 3 * SOME])
def test_a_session_does_not_wait_for_all_locks_of_a_larger_one(turn: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", turn * ITEM_COST)
    bus = Bus()
    readers(bus, {10: 6 * SOME, 11: SOME - 1})
    bus.close(1, 10)
    bus.close(1, 11)
    bus.run()
    assert ends_of(bus).index(11) <= 2


@pytest.mark.usefixtures("small_window")
def test_sessions_that_also_have_private_names_keep_to_the_window() -> None:
    bus, crowd = Bus(), range(10, 15)
    for session in crowd:
        bus[1].service.open(session, Credentials(session, 1000, 1), bus.now)
        bus.lock(1, b"own%d" % session, session=session)
    readers(bus, dict.fromkeys(crowd, SOME))
    for session in crowd:
        bus.close(1, session)
    turns_to_close(bus)
    assert bus.kinds(1).count(Kind.END) == 1
    bus.run()
    assert sorted(ends_of(bus)) == list(crowd)


@pytest.mark.usefixtures("small_window")
@pytest.mark.parametrize("count", [1, SOME - 1])
def test_a_name_is_free_immediately_although_another_session_of_the_user_has_filled_the_window(count: int) -> None:
    """A try follows the end of a program with one lock, or the closing of a lockspace in the same session."""
    bus = Bus()
    readers(bus, {10: SOME, 11: count})
    bus.close(1, 10)
    if count == 1:
        bus.close(1, 11)
    else:
        bus.handles.clear()
        bus.call(1, "space_close", 11, space="default")
    rid, _ = bus.lock(1, b"n0", noqueue=True, session=1 if count == 1 else 11)
    bus.run()
    assert bus.granted(rid)


@pytest.mark.usefixtures("small_window")
def test_a_steady_flow_of_small_sessions_does_not_keep_the_window_full() -> None:
    bus, small = Bus(), range(12, 17)
    readers(bus, {10: SOME, 11: SOME - 1} | dict.fromkeys(small, 1))
    bus.close(1, 10)
    bus.close(1, 11)
    for session in small:
        bus.sequence()
        bus.close(1, session)
        bus.deliver()
        turns_to_close(bus)
    assert 11 in ends_of(bus)
