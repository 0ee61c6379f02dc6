"""Callers with the recipe of 0.6.0 and callers of the table share a semaphore, and nobody starves."""

import pytest

from dlm.recipes.semaphore import SemaphoreBase
from tests.waiting import until

LONG_S = 20.0


@pytest.fixture
def former(three, monkeypatch):
    """A client that uses only the former recipe."""
    client, from_table = three.client("b"), SemaphoreBase._from_table

    async def unless_former(self, *args):
        return None if self._client is client else await from_table(self, *args)

    monkeypatch.setattr(SemaphoreBase, "_from_table", unless_former)
    monkeypatch.setattr("dlm.recipes.former_semaphore.POLL_MS", 5)
    monkeypatch.setattr("dlm.node.former_waiters.PAUSED_US", 10_000)
    return client


def pass_on_until_served(locks, name, permit, served, in_thread):
    """A steady load: the permit is released only when the next caller waits for it."""
    gate = f"{name}/permits"

    def waiters():
        return [each for each in locks.contenders(gate, fresh=True) or () if each.node == 1]

    def turn():
        nonlocal permit
        taken = []
        thread = in_thread(lambda: taken.append(locks.semaphore(name, 1).acquire(LONG_S)))
        until(lambda: waiters() or locks.contenders(f"{gate}/0", fresh=True), "the next caller")
        permit.release()
        until(lambda: taken, "the handover")
        thread.outcome()
        (permit,) = taken
        return served

    until(turn, "a permit for the former waiter")
    permit.release()


@pytest.mark.parametrize("is_behind_paused", [False, True])
def test_a_former_waiter_does_not_starve(three, former, name, in_thread, is_behind_paused):
    def once():
        with former.semaphore(name, 1) as permit:
            served.append(permit)

    locks, gate, served = three.client("a"), f"{name}/permits", []
    permit = locks.semaphore(name, 1).acquire(LONG_S)
    if is_behind_paused:
        paused = three.client("c").acquire(gate)
    in_thread(once)
    until(lambda: locks.contenders(gate if is_behind_paused else f"{gate}/0", fresh=True), "the former waiter")
    pass_on_until_served(locks, name, permit, served, in_thread)
    if is_behind_paused:
        paused.release(wait=True)
    until(lambda: not locks.ls(gate, fresh=True), "the end of all locks")
    with locks.semaphore(name, 1, LONG_S) as later:
        assert later._gate is None  # from the table again


def test_a_waiter_of_a_smaller_size_does_not_keep_a_former_one_from_a_free_permit(three, former, name, in_thread):
    smaller = three.client("a").semaphore(name, 1, resizable=True)
    with smaller:
        waiter = in_thread(smaller.acquire)
        until(lambda: former.contenders(f"{name}/permits"), "the smaller waiter")
        assert in_thread(former.semaphore(name, 2).acquire).outcome().number == 1  # at a timeout it would look
    assert waiter.outcome().number == 0
