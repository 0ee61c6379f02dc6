"""An exception at every instruction of a call: the program gets it, and the name is free or its handle works."""

import contextlib
import gc

import pytest

import dlm
from dlm.client.base import ClientBase
from dlm.client.session.core.lock_record import Record
from tests.dlm.client.session.scenarios.hosts import LONG_S, kinds_of_hosts
from tests.dlm.client.session.scenarios.kept_events import Trial
from tests.dlm.client.session.scenarios.steps import Stepper, Strike, strike
from tests.effort import FRESH_SEED, effort
from tests.waiting import until
from vsync.flows.flow import CANCEL_SCOPE

kind = kinds_of_hosts(remote=True)

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # struck before its first step

NAMES = ("x", "y", "x/permits", "x/permits/0", "x/leader", "x/counter")
MOST_STEPS = 12_000
#: To raise at the instruction that returns a handle is to drop that handle. No signal handler runs there.
HANDING_OVER = "method RETURN_VALUE"
FINE = effort(7, 1)  #: the stride of the second selection


def steps(stride):
    """Each seed tries other ones of the fine steps."""
    return range(1 + (FRESH_SEED % stride if stride == FINE else 0), MOST_STEPS, stride)


def block(locks, kept):
    with locks.lock("x", timeout=LONG_S, cache=False) as held:
        held.value = b"v"


def cached(locks, kept):
    for _ in range(2):
        with locks.lock("x", timeout=LONG_S, cache=True):
            pass


def acquire_and_release(locks, kept):
    """Its request is a repeated one, so the lock is cached by default."""
    kept.append(locks.acquire("x", timeout=LONG_S))
    kept[0].release()


def lock_object(locks, kept):
    kept.append(locks.lock("x"))
    kept[0].acquire(timeout=LONG_S)
    kept[0].release()


def reentrant(locks, kept):
    lock = locks.lock("x", timeout=LONG_S, reentrant=True)
    with lock, lock:
        pass


def multi_lock(locks, kept):
    with locks.all("x", "y", timeout=LONG_S):
        pass


def semaphore(locks, kept):
    with locks.semaphore("x", 1, LONG_S):
        pass


def election(locks, kept):
    candidate = locks.election("x", "me")
    for _ in candidate:
        candidate.resign()


def refused(locks, kept):
    with contextlib.suppress(dlm.LockTimeout), locks.all("x", "taken", timeout=0):
        pass


WORK = [block, cached, acquire_and_release, lock_object, reentrant, multi_lock, semaphore, election, refused]


@pytest.fixture(autouse=True)
def no_collector():
    """No lock may need the garbage collector. Nor may that run our code in the middle of a count."""
    gc.disable()
    yield
    gc.collect()
    gc.enable()


def assert_all_free(locks, other, where):
    locks._latest_session.channel.call("dlm", "waiting", {"space": "default"})  # now the node has all its requests
    try:
        other.acquire_all(*NAMES, timeout=LONG_S).release()
    except dlm.LockTimeout:
        pytest.fail(f"left behind after {where}: {other.ls()}")


@pytest.mark.parametrize("stride", [197, pytest.param(FINE, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
@pytest.mark.parametrize("work", WORK)
def test_19_an_exception_at_every_step(host, work, stride):
    locks, other, kept = host.client().open(), host.client(), []
    with Stepper() as stepper, other.lock("taken"):
        for step in steps(stride):
            where, error = stepper.run(lambda: work(locks, kept), step)  # the program keeps the traceback
            if where is None:
                break
            assert error is not None, f"swallowed at {where}"
            assert CANCEL_SCOPE.get() is None, f"still in a cancel scope after {where}"
            if where.endswith(HANDING_OVER) and not kept:
                kept.extend(locks._latest_session.handles())
            while kept:
                with contextlib.suppress(dlm.NotHeld):
                    kept.pop().release()
            assert_all_free(locks, other, where)
    assert where is None, "interrupts leave something that makes each call longer"
    assert step > 500
    assert_all_free(locks, other, "the last step")
    until(lambda: not other._latest_session.channel.call("dlm", "stats", {})["handles"], "a node without handles")


@pytest.mark.parametrize("stride", [197, pytest.param(FINE, marks=pytest.mark.long)])
def test_21_a_handler_releases_and_takes_locks_at_every_step(host, stride):
    locks, other = host.client(), host.client()

    def handler():
        held.release(wait=True)
        with locks.lock("y", timeout=LONG_S) as again:
            assert again.fence > held.fence

    with Stepper() as stepper:
        for step in steps(stride):
            held = locks.acquire("y", timeout=LONG_S)
            where, _ = stepper.run(lambda: block(locks, []), step, handler)
            if where is None:
                break
            assert_all_free(locks, other, where)
    assert where is None, "interrupts leave something that makes each call longer"
    assert step > 500


# -- kept locks, on simulated nodes


def acquire_kept(trial, locks):
    trial.held = locks.acquire("r", keep=True)


def release(trial, locks):
    trial.held.release(wait=True)


def convert(trial, locks):
    trial.held.convert(dlm.Mode.PR)


def check(trial, locks):
    trial.held.check()


#: The call, and whether the connection ends just before it, so that the lock moves during the call.
KEPT_WORK = [
    (acquire_kept, False),
    (release, False),
    (release, True),
    (convert, False),
    (convert, True),
    (check, True),
]


def interrupted(stepper, work, moves, step):
    """Interrupt a call of the client for threads. Return where that happened, and the faults afterwards."""
    trial = Trial("remote:")
    locks = dlm.Client.__new__(dlm.Client)
    ClientBase.__init__(locks, trial.client._connection, "default", True)

    async def main_thread():
        trial.threads.block_in_waits(stepper.suspended)
        if work is not acquire_kept:
            acquire_kept(trial, locks)
        if moves:
            trial.program.reset(goes_to=2)
        return stepper.run(lambda: work(trial, locks), step)

    where, error = trial.stage.call(trial.program, main_thread)
    assert where is None or error is not None, f"swallowed at {where}"
    if trial.held is None and where.endswith(HANDING_OVER):
        (trial.held,) = locks._connection.session.handles()
    trial.finish()
    return where, trial.faults


def faults_of_interrupts(work, moves, chosen):
    found = []
    with Stepper() as stepper:
        for step in chosen:
            where, faults = interrupted(stepper, work, moves, step)
            found += [f"step {step}, {where}: {fault}" for fault in faults]
            gc.collect(0)  # the simulated cluster
            if where is None:
                break
    assert where is None
    assert step > 100
    return found


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("work", "moves"), KEPT_WORK)
def test_an_exception_at_every_step_with_a_kept_lock(work, moves):
    stride = effort(29, 1)
    assert faults_of_interrupts(work, moves, range(1 + FRESH_SEED % stride, MOST_STEPS, stride)) == []


def test_an_interrupt_before_the_request_to_keep_leaves_nothing_in_the_keeper(monkeypatch):
    monkeypatch.setattr(Record, "begin_keeping", lambda *_: strike())
    trial = Trial("remote:")

    async def acquire():
        with pytest.raises(Strike):
            await trial.client.acquire("r", keep=True)

    trial.stage.call(trial.program, acquire)
    trial.finish()
    assert trial.faults == []
