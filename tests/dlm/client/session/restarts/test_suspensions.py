"""Default locks of threads in a fault that outlasts their time, on daemons with a keep time of five leases."""

import contextlib
import math
import os
import threading

import pytest

import dlm
from tests.dlm.client.fakes import InThread
from tests.dlm.client.session.restarts.site import LONG_S, Site
from tests.timers import timers
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]

PERIOD_S = 300 * 86_400


@pytest.fixture(scope="module")
def running():
    site = Site(keep_ms=timers().keep // 1000)
    with site.cluster:
        yield site


class Work:
    """A thread in the block of a lock. Its last step is ``finish(held)``, when it is told to end."""

    def __init__(self, locks, name, finish=bool):
        self.held, self.may_end = None, threading.Event()

        def work():
            with locks.lock(name, timeout=LONG_S) as self.held:
                self.may_end.wait(LONG_S)
                finish(self.held)

        self.outcome = InThread(work).outcome
        until(lambda: self.held)

    def is_suspended(self):
        """This is no look, so the program notices nothing."""
        return self.held._loss_now() == "lease"

    def can_be_resumed(self):
        return self.held._record.may_resume_late()


def stall(site):
    site.cluster.stop("a")
    return lambda: site.cluster.cont("a")


def crash(site):
    site.cluster.kill("a")
    return site.heal


def stop_all(site):
    for outcome in [InThread(lambda name=name: site.cluster.leave(name)).outcome for name in "abc"]:
        assert outcome() == 0
    return site.heal


@pytest.mark.parametrize("fault", [stall, crash])
def test_only_the_lock_that_a_rival_has_requested_is_lost(site, fault):
    locks, rival = site.local("a"), site.local("c")
    names = [f"{fault.__name__}/{role}" for role in ("waits", "ends", "wanted")]
    waits, ends, wanted = Work(locks, names[0], dlm.Held.wait_valid), Work(locks, names[1]), Work(locks, names[2])
    until(lambda: all(work.can_be_resumed() for work in (waits, ends, wanted)))
    end = fault(site)
    rival.acquire(names[2], timeout=LONG_S).release()
    assert [work.is_suspended() for work in (waits, ends, wanted)] == [True] * 3
    assert not rival.lock(names[0]).locked()
    waits.may_end.set()
    end()
    for work in (ends, wanted):
        work.may_end.set()
    assert (waits.outcome(), ends.outcome()) == (None, None)
    with pytest.raises(dlm.LockLost):
        wanted.outcome()
    assert all(rival.acquire(name, timeout=LONG_S) for name in names)


def test_an_outage_beyond_the_keep_time_costs_no_lock_and_repeats_no_job(site):
    local, remote = site.local("a", patience=math.inf), site.remote(patience=math.inf)
    works = [Work(locks, name, dlm.Held.wait_valid) for locks, name in ((local, "local"), (remote, "remote"))]
    runs, has_stopped = [], threading.Event()

    def job(held):
        runs.append(held)
        has_stopped.wait(LONG_S)

    offer = InThread(lambda: local.once_per("nightly", PERIOD_S, job))
    until(lambda: runs)
    end = stop_all(site)
    has_stopped.set()
    until(lambda: all(work.is_suspended() for work in works), LONG_S)
    end()
    for work in works:
        work.may_end.set()
        assert work.outcome() is None
    assert offer.outcome() is True
    assert site.local("c").once_per("nightly", PERIOD_S, job) is False


def test_a_program_that_took_a_suspension_for_a_loss_can_start_over(site):
    locks = site.local("a", patience=math.inf)
    first = locks.acquire("again")
    until(first._record.may_resume_late)
    end = crash(site)
    assert first.lost.wait(LONG_S)
    end()
    second = locks.acquire("again", timeout=LONG_S)
    assert (first.valid, second.valid) == (False, True)
    with contextlib.suppress(dlm.LockLost):
        first.release()
    assert site.local("c").try_lock("again") is None


@pytest.mark.parametrize("fault", [stall, crash])
def test_a_counter_continues_and_a_lock_of_libdlm_ends_with_its_session(site, fault):
    locks, rival, reasons = site.local("a", patience=math.inf), site.local("c"), []
    space = site.stack.enter_context(dlm.Lockspace(locks, on_lost=lambda _, reason: reasons.append(reason)))
    space.lock_wait(dlm.Mode.EX, name := f"libdlm/{fault.__name__}")
    with locks.counter(fault.__name__) as counter, locks.lock("younger") as held:
        counter.add(5)
        until(held._record.may_resume_late)
        end = fault(site)
        until(lambda: not rival.lock("younger").locked(), LONG_S)
        end()
        assert held.wait_valid(LONG_S)
        assert rival.acquire(name, timeout=10)
        assert reasons
        until(lambda: not site.locks("a")["parked"])
        assert counter.add(1) == 6


def test_a_worker_that_starts_over_gives_its_lock_up_only_in_the_same_process_and_cluster(site):
    first = site.local("a", patience=math.inf).acquire("worker")
    until(first._record.may_resume_late)
    end = crash(site)
    assert first.lost.wait(LONG_S)
    end()
    until(lambda: first._loss_now() is None)

    with (namesake := Site(nodes=1)).cluster, namesake.stack:
        namesake.local("a").acquire("ready", timeout=LONG_S)
        assert namesake.local("a").acquire("worker", timeout=LONG_S).valid
    if (child := os.fork()) == 0:
        try:
            os._exit(int(dlm.connect(site.cluster["b"].url).try_lock("worker") is not None))
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert first._loss_now() is None

    assert site.local("b").acquire("worker", timeout=30).valid
    assert first.lost.reason == "daemon_gone"
