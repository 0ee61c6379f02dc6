"""The semaphore of release 0.6.0, which the library still uses beside a node of that release."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import pytest

import dlm
from dlm.client.session.inspection import summary_of
from dlm.recipes.former_semaphore import FormerRecipe
from dlm.testing.clusters import MemoryCluster
from tests.waiting import until

InThread = Callable[[Callable[[], Any]], Any]
Check = Callable[[dlm.Client, str], None]
LONG_S = 20.0

pytestmark = pytest.mark.usefixtures("former_recipe")


def test_what_this_node_knows_is_a_hint(three: Any, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A permit that was given back a moment ago, elsewhere, may still look taken here."""
    locks = three.client("a")
    with locks.acquire("other", dlm.Mode.EX):
        info = locks.show("other")
    semaphore = locks.semaphore(name, 2)

    async def all_taken(*_: Any) -> Any:
        return {0: info, 1: info}

    monkeypatch.setattr(FormerRecipe, "_taken", all_taken)
    permits = [semaphore.acquire(0), semaphore.acquire(LONG_S)]
    assert semaphore.try_acquire() is None
    permits[0].release(wait=True)  # not the one had last
    again = semaphore.acquire(0)
    assert again.number == permits[0].number
    again.release()
    permits[1].release()


def test_an_interrupted_wait_leaves_nothing(
    three: Any, name: str, nothing_left: Check, monkeypatch: pytest.MonkeyPatch
) -> None:
    locks = three.client("a")
    held = locks.semaphore(name, 2).acquire(LONG_S), locks.semaphore(name, 2).acquire(LONG_S)

    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("dlm.recipes.former_semaphore.first_answered", interrupted)
    with pytest.raises(KeyboardInterrupt):
        locks.semaphore(name, 2).acquire(LONG_S)
    for permit in held:
        permit.release()
    nothing_left(locks, name)


def test_a_permit_that_is_lost_at_the_gate_is_not_entered(channel: Any, locks: dlm.Client) -> None:
    def evicted(args: dict[str, Any]) -> Any:
        channel.page = (2, channel.page[1])
        channel.push("lost", h=args["h"], reason="evicted")
        return channel.grant(args)

    channel.script["convert"] = evicted
    with pytest.raises(dlm.LockLost), locks.semaphore("s", 1):
        pytest.fail("the block runs without a permit")
    assert not locks._latest_session.handles()


def test_the_next_waiter_of_a_session_takes_over_the_polling(
    three: Any, name: str, in_thread: InThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_when_the_next_waits(*_: Any) -> None:
        monkeypatch.undo()
        until(lambda: len(locks.contenders(f"{name}/permits") or ()) == 2, "the second waiter")
        raise KeyboardInterrupt

    def second() -> dlm.Permit:
        until(lambda: locks._latest_session.shared.get("gate watches"), "the first waiter")
        return locks.semaphore(name, 1).acquire(LONG_S)

    locks = three.client("b")
    with three.client("a").acquire(f"{name}/permits"):  # like a paused waiter
        monkeypatch.setattr("dlm.recipes.former_semaphore.summary_of", fail_when_the_next_waits)
        waiter = in_thread(second)
        with pytest.raises(KeyboardInterrupt):
            locks.semaphore(name, 1).acquire(LONG_S)
        assert waiter.outcome().valid
    assert not locks._latest_session.shared["gate watches"]


@pytest.mark.parametrize("waiters", [1, 2])
def test_a_semaphore_that_waits_through_a_grace_period_records_its_permits(waiters, in_thread, monkeypatch):
    polls = []

    def counted(session, name, deadline):
        polls.append(name)
        return summary_of(session, name, deadline)

    monkeypatch.setattr("dlm.recipes.former_semaphore.POLL_MS", 5)
    monkeypatch.setattr("dlm.recipes.former_semaphore.summary_of", counted)
    with MemoryCluster(3) as cluster, cluster.frozen():
        observer, threads = cluster.connect(), []
        cluster.kill("c")
        while "horizon" not in [each.reason for each in observer.waiting()]:
            cluster.advance(0.05)
        for _ in range(waiters):
            threads.append(in_thread(functools.partial(cluster.connect().semaphore("s", 1).acquire, LONG_S)))
            polls.clear()
            until(lambda: len(polls) > 20 or observer.holders("s/permits/0"), "several polls")
        cluster.settle()
        for thread in threads:  # in FIFO order
            with thread.outcome():
                assert observer.show("s/permits", fresh=True).value.startswith(b"sem1")
                if thread is threads[-1]:
                    with pytest.raises(dlm.InvalidRequest) as caught:
                        observer.semaphore("s", 2).acquire(LONG_S)
                    assert caught.value.code == "mismatch"
