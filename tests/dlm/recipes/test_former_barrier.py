"""The barrier of release 0.6.0, which parties use while a node or another party runs that release."""

from __future__ import annotations

from typing import Any

import pytest

import dlm
from dlm.client.session.deadline import Deadline
from dlm.client.session.flows import Claims, run
from dlm.protocol.passage import MAGIC, STATE
from dlm.recipes.barrier import BarrierBase
from dlm.recipes.notifier import Notifier
from tests.waiting import until

LONG_S = 20.0


@pytest.fixture(autouse=True)
def former_library(monkeypatch: pytest.MonkeyPatch) -> None:
    async def not_counted(*_: Any) -> None:
        return None

    monkeypatch.setattr(BarrierBase, "_through", not_counted)


def arrived(locks: dlm.Client, name: str, parties: int, what: str) -> None:
    """Wait until so many seats are taken by parties that wait, as this node knows it."""

    def seats() -> int:
        gate = locks.show(f"{name}/barrier")
        if gate is None or any(holder.mode is dlm.Mode.EX for holder in gate.holders or ()):
            return -1
        return sum(bool(row.holders) for row in locks.ls(f"{name}/barrier/"))

    until(lambda: seats() == parties, what)


def test_a_new_party_joins_a_former_one(
    three: Any, name: str, in_thread, nothing_left, monkeypatch: pytest.MonkeyPatch
) -> None:
    waits = in_thread(lambda: three.client("a").barrier(name, 2).wait(LONG_S))
    arrived(three.client("a"), name, 1, "the first party")
    monkeypatch.undo()
    with three.client("b").barrier(name, 2, timeout=LONG_S) as passage:
        assert {passage.number, waits.outcome()} == {0, 1}
    nothing_left(three.client("a"), name)


def test_who_gives_up_is_not_counted(three: Any, name: str, nothing_left) -> None:
    for node in "ab":
        with pytest.raises(dlm.LockTimeout, match="not all 2 parties arrived within"):
            three.client(node).barrier(name, 2).wait(0.05)
        nothing_left(three.client("a"), name)


def test_an_interrupted_party_leaves_nothing(
    three: Any, name: str, nothing_left, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    locks = three.client("a")
    for place in ("dlm.recipes.notifier.Notifier.wait", "dlm.client.session.requests.LockRequest.if_free"):
        with monkeypatch.context() as patch:
            patch.setattr(place, interrupted)
            with pytest.raises(KeyboardInterrupt):
                locks.barrier(name, 2).wait(LONG_S)
        nothing_left(locks, name)


def test_whoever_opens_it_and_dies_over_it(
    three: Any, name: str, in_thread, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last one opens the barrier, and is gone before it can ring: the others go on all the same."""
    waits = in_thread(lambda: three.client("a").barrier(name, 2).wait(LONG_S))
    arrived(three.client("a"), name, 1, "the first party")
    last = three.client("c")
    abandon = Notifier._abandon  # which rings
    monkeypatch.setattr(Notifier, "_abandon", lambda self: last.close() if self.farewell else abandon(self))
    try:
        last.barrier(name, 2).wait(LONG_S)
    except dlm.DLMError:
        pass
    waits.outcome()


def test_whoever_dies_with_the_gate_held(three: Any, name: str, in_thread, monkeypatch: pytest.MonkeyPatch) -> None:
    """… has not arrived, and the block is not *valid* then; two more that live open the barrier."""
    waits = in_thread(lambda: three.client("a").barrier(name, 2).wait(LONG_S))
    arrived(three.client("a"), name, 1, "the first party")
    last = three.client("c")

    def dies(*_: Any) -> None:
        last.close()
        raise ZeroDivisionError

    with monkeypatch.context() as patch:
        patch.setattr("dlm.recipes.former_barrier.FormerRecipe._sit", dies)
        with pytest.raises(ZeroDivisionError):
            last.barrier(name, 2).wait(LONG_S)
    three.client("b").barrier(name, 2).wait(LONG_S)
    waits.outcome()


def test_news_of_a_death_may_come_before_what_the_dead_did(three: Any, name: str, in_thread) -> None:
    """Whoever hears that somebody has died reads the generation under the gate: after all that had been begun."""
    locks, opens, dies = (three.client(node) for node in "acb")
    waits = in_thread(lambda: locks.barrier(name, 2).wait(3 * LONG_S))
    arrived(locks, name, 1, "the first party")
    gate = opens.acquire(f"{name}/barrier", dlm.Mode.EX, LONG_S)
    run(Notifier.open(Claims(), dies._latest_session, "barrier", name.encode(), Deadline(LONG_S)))
    dies.close()
    until(lambda: (info := opens.show(f"{name}/barrier")) and info.converting, "the party comes to look")
    gate.convert(dlm.Mode.NL, value=STATE.pack(MAGIC, 2, 1))
    waits.outcome()
    gate.release()


def test_who_looks_for_a_seat_has_none(three: Any, name: str, in_thread, nothing_left) -> None:
    """A party that has lost the gate without knowing still looks: that must not count as arrivals."""
    locks, stray = three.client("a"), three.client("b")
    seats = [b"%s/barrier/0/%d" % (name.encode(), number) for number in range(3)]
    looks = [stray.acquire(seat, dlm.Mode.CR, LONG_S) for seat in seats]
    waits = [in_thread(lambda node=node: three.client(node).barrier(name, 3).wait(LONG_S)) for node in "abc"]
    until(lambda: (info := stray.show(seats[0])) and info.waiters, "a party waits for a seat")
    for look in looks:
        look.release()
    assert sorted(thread.outcome() for thread in waits) == [0, 1, 2]
    nothing_left(locks, name)


def test_seats_that_others_look_at_are_free(three: Any, name: str) -> None:
    locks, stray = three.client("a"), three.client("b")
    with stray.lock(f"{name}/barrier/0/1", dlm.Mode.CR, LONG_S), pytest.raises(dlm.LockTimeout):
        locks.barrier(name, 2).wait(0.2)
