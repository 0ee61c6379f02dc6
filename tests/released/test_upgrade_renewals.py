"""Renewals of hold limits beside nodes of 0.6.0: each one works or is refused, and there are never two holders."""

import time

import pytest

import dlm
from tests.dlm.client.fakes import InThread
from tests.released.cluster import LIMIT_S
from tests.released.upgrading import client, found, replace, start
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(400)]

HOLD_S = 20  #: it must cover the restart of a daemon on a busy machine


def rival_of(held, locks):
    """Wait for the lock. The outcome tells whether ``held`` was still valid at the grant."""

    def take():
        with locks.lock(held.name, timeout=5 * LIMIT_S) as following:
            assert following.fence > held.fence
            return held.valid

    waiter = InThread(take)
    until(lambda: locks.contenders(held.name), "the rival")
    return waiter


def renews_during(held, step):
    """Renew all the time, in a thread, because the daemons end with the thread that starts them."""
    over = []

    def work():
        while not over:
            held.renew()
            time.sleep(0.05)

    worker = InThread(work)
    try:
        step()
    finally:
        over.append(True)
    worker.outcome()


def outlasts(held, until_us):
    until(lambda: held.check() or held._hold_until() > until_us, "the renewals")


def is_refused(held):
    with pytest.raises(dlm.InvalidRequest, match=r"0\.6\.0") as refusal:
        held.renew()
    return refusal.value.code == "not_supported"


def test_a_lock_of_an_old_node_is_not_renewed_even_after_its_upgrade(fresh, old, today):
    found(fresh, old, keep_ms=20_000)
    with client(fresh, "a") as locks, client(fresh, "c") as others:
        held = locks.acquire("r", max_hold=HOLD_S)
        rival = rival_of(held, others)
        assert is_refused(held)
        replace(fresh, "a", today)
        assert held.wait_valid(LIMIT_S)
        assert is_refused(held)
        assert rival.outcome() is False
        assert held.lost.reason == "max_hold"


def test_a_holder_at_a_new_node_renews_while_the_others_are_upgraded(fresh, old, today):
    fresh.configure("[daemon]", "[timing]\nkeep_ms = 20000\n[daemon]")
    start(fresh, {"a": today, "b": old, "c": old})
    with client(fresh, "a") as locks, client(fresh, "c") as others:
        held = locks.acquire("r", max_hold=HOLD_S)
        rival, first_end = rival_of(held, others), held._hold_until()

        def upgrade():
            replace(fresh, "a", today)  # the old nodes park the lock
            outlasts(held, first_end + 1.2e6 * HOLD_S)
            replace(fresh, "bc", today)

        renews_during(held, upgrade)
        assert held.valid
        assert rival.outcome() is False
        assert held.lost.reason == "max_hold"


def test_a_renewed_lock_that_returns_to_an_old_node_keeps_its_confirmed_limit(fresh, old, today):
    found(fresh, today, keep_ms=20_000)
    with client(fresh, "a") as locks, client(fresh, "c") as others:
        held = locks.acquire("r", max_hold=HOLD_S)
        rival, first_end = rival_of(held, others), held._hold_until()
        renews_during(held, lambda: outlasts(held, first_end + 0.5e6 * HOLD_S))
        replace(fresh, "a", old)
        assert held.wait_valid(LIMIT_S)
        assert is_refused(held)
        assert rival.outcome() is False
        assert held.lost.reason == "max_hold"
