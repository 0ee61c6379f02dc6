"""Semaphores: N permits, in order, that come back by themselves."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import dlm
from dlm.client.session.core.lock_record import Record
from dlm.testing.clusters import MemoryCluster
from tests.waiting import until
from vsync.flows.flow import run

InThread = Callable[[Callable[[], Any]], Any]
Check = Callable[[dlm.Client, str], None]
LONG_S = 20.0


@pytest.mark.long
@pytest.mark.timing
def test_a_permit_of_a_node_that_is_cut_off(fragile: Any, name: str, in_thread: InThread) -> None:
    permit = fragile.client("c").semaphore(name, 1).acquire(LONG_S)
    waiter = in_thread(lambda: fragile.client("a").semaphore(name, 1).acquire(LONG_S))
    until(lambda: fragile.client("b").contenders(f"{name}/permits"), "somebody waits")
    fragile.cut_off(3)
    after = waiter.outcome()
    assert not permit.valid  # before anybody else has it
    assert permit.lost.is_set()
    assert after.fence > permit.fence
    with pytest.raises(dlm.LockLost), permit:
        pass
    after.release()


def test_names_that_cannot_be(three: Any) -> None:
    with pytest.raises(dlm.InvalidRequest) as caught:
        three.client("a").semaphore("x" * 256, 1)
    assert caught.value.rule == "E2"
    longest = three.client("a").semaphore("x" * 255, 1024)
    longest.acquire(LONG_S).release()


def test_a_client_that_is_closed_at_the_grant_has_lost_no_lock(three: Any, name: str, monkeypatch: Any) -> None:
    locks, mark_granted = three.client("a"), Record.mark_granted
    monkeypatch.setattr(Record, "mark_granted", lambda *args: (mark_granted(*args), locks.close()))
    with pytest.raises(dlm.NotConnected):
        locks.semaphore(name, 1).acquire(LONG_S)


@pytest.mark.parametrize(("before", "after"), [(2, 4), (4, 2)])
def test_resizable_semaphores_have_at_most_the_larger_number_of_holders(
    three: Any, name: str, before: int, after: int
) -> None:
    def all_free(semaphore: dlm.Semaphore) -> list[dlm.Permit]:
        return list(iter(semaphore.try_acquire, None))

    old = three.client("a").semaphore(name, before)
    new = three.client("b").semaphore(name, after, resizable=True)
    permits = [old.acquire(), new.acquire()]
    permits += all_free(new) + all_free(old)
    assert sorted(permit.number for permit in permits) == [0, 1, 2, 3]
    assert len(new.holders(fresh=True)) == 4
    with pytest.raises(dlm.InvalidRequest, match="resizable=True"):
        three.client("c").semaphore(name, 3).acquire(LONG_S)
    for permit in permits:
        permit.release(wait=True)
    assert len(all_free(new)) == after


def test_a_waiter_of_the_smaller_size_does_not_block_the_additional_permits(
    three: Any, name: str, in_thread: InThread
) -> None:
    old = three.client("a").semaphore(name, 1)
    with old:
        waiter = in_thread(old.acquire)
        until(lambda: three.client("b").contenders(f"{name}/permits"), "the old waiter")
        assert three.client("b").semaphore(name, 2, resizable=True).acquire(LONG_S).number == 1
    assert waiter.outcome().number == 0


def sent_by_all(cluster: MemoryCluster) -> int:
    cluster.settle()
    return sum(run(cluster.connect(node)._latest_session.call("stats", {}))["sent"] for node in "abc")


@pytest.mark.parametrize("size", [1, 100])
def test_a_handover_takes_two_messages_for_any_number_of_permits(size: int, in_thread: InThread) -> None:
    with MemoryCluster(3) as cluster, cluster.frozen():
        holder, other = cluster.connect("a"), cluster.connect("b")
        permits = [holder.semaphore("s", size, keep=False).acquire(LONG_S) for _ in range(size)]
        before = sent_by_all(cluster)
        waiter = in_thread(other.semaphore("s", size, keep=False).acquire)
        until(lambda: holder.contenders("s/permits"), "the waiter")
        permits[-1].release()
        assert (permit := waiter.outcome()).number == size - 1
        assert sent_by_all(cluster) - before == 2
        assert permit.held.name == b"s/permits/%d" % permit.number


def test_a_timeout_names_a_holder(three: Any, name: str) -> None:
    with three.client("a").semaphore(name, 1) as permit, pytest.raises(dlm.LockTimeout) as caught:
        three.client("b").semaphore(name, 1).acquire(0.01)
    assert [holder.fence for holder in caught.value.holders] == [permit.fence]


def test_a_semaphore_does_not_overwrite_a_job_record(three: Any, name: str) -> None:
    locks = three.client("a")
    assert locks.once_per(f"{name}/permits", 3600, lambda held: None, clock=lambda: 1e9)
    with pytest.raises(dlm.InvalidRequest, match="as the job"):
        locks.semaphore(name, 1).acquire(LONG_S)
    assert not locks.once_per(f"{name}/permits", 3600, pytest.fail, clock=lambda: 1e9)


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": b"s"},
        {"name": b"x" * 291 + b"/permits"},
        {"permits": 0},
        {"permits": 1025},
        {"mode": 3},
        {"persistent": True},
        {"one_of": 1},
    ],
)
def test_the_node_refuses_a_wrong_request_for_a_permit(three: Any, wrong: dict[str, Any]) -> None:
    session = three.client("a")._latest_session
    with pytest.raises(dlm.InvalidRequest):
        run(session.call("lock", {"h": 1 << 30, "name": b"s/permits", "mode": 5, "permits": 1, **wrong}))


@pytest.mark.long
def test_a_semaphore_is_not_listed_if_all_its_permits_are_overdue() -> None:
    with MemoryCluster(3) as cluster, cluster.frozen():
        locks = cluster.connect("a")
        permits = [cluster.connect(node).semaphore("s", 2, keep=1).acquire(LONG_S) for node in "ac"]
        cluster.kill("c")
        cluster.advance(30)
        assert [info.name for info in locks.ls("s/")] == [b"s/permits", b"s/permits/0"]
        permits[0].release(wait=True)
        assert (locks.ls("s/"), locks.show("s/permits")) == ([], None)
        assert locks.semaphore("s", 3).try_acquire() is not None
