"""CPython's own tests of its locks, taken from the installed Python and run on the locks of a daemon.

Events and conditions are left out, as ``dlm`` has none. So are asyncio's tests of semaphores and barriers: most of
them read private counters, begin with no permits, or reset the barrier.
"""

import asyncio
import contextlib
import threading
import types
import unittest
from functools import partial

import pytest

import dlm
from tests.frameworks import adapters
from tests.frameworks.pages import PATIENCE_S
from tests.in_loop import soon, turns

MISSING = "this Python is installed without its own tests"
lock_tests = pytest.importorskip("test.lock_tests", reason=MISSING)
asyncio_tests = pytest.importorskip("test.test_asyncio.test_locks", reason=MISSING)

pytestmark = [pytest.mark.long, pytest.mark.live]

REPR = "the text of repr() is that of CPython's class"
BREAKS = "a barrier never breaks: it goes on without a party that gives up"
NOT_APPLICABLE = {
    lock_tests.LockTests: {
        "test_repr": REPR,
        "test_locked_repr": REPR,
        "test_reacquire": "a thread that would wait for itself gets Deadlock at once",
        "test_at_fork_reinit": "a private method that frees a lock in a forked child; here the parent keeps it",
    },
    lock_tests.RLockTests: {
        "test_repr": REPR,
        "test_locked_repr": REPR,
        "test_release_save_unacquired": "a private method for threading.Condition",
    },
    lock_tests.BoundedSemaphoreTests: {
        "test_repr": REPR,
        "test_release_unacquired": "a permit is released by its handle, so there is none to release",
    },
    lock_tests.BarrierTests: {
        "test_repr": REPR,
        "test_action": "the parties are different programs, which share no function",
        "test_abort": BREAKS,
        "test_reset": BREAKS,
        "test_abort_and_reset": BREAKS,
        "test_timeout": BREAKS,
    },
    asyncio_tests.LockTests: {
        "test_repr": REPR,
        "test_acquire": "a task that has released its own acquisition releases for others, which raises NotHeld",
        "test_lock_doesnt_accept_loop_parameter": "it is about the constructors of asyncio's classes",
        "test_cancel_race": "it looks at a future in asyncio's private queue",
        "test_cancel_release_race": "it wants the next grant within one turn of the loop; here that is a message",
    },
}


def not_too_early(actual, expected):
    assert actual >= expected * 0.6


def applicable(suite):
    return [name for name in unittest.TestLoader().getTestCaseNames(suite) if name not in NOT_APPLICABLE[suite]]


def threading_cases():
    """Return them with the tests of timeouts last, because those expect grants within milliseconds."""
    suites = [suite for suite in NOT_APPLICABLE if suite is not asyncio_tests.LockTests]
    cases = [
        pytest.param(suite, name, marks=[pytest.mark.timing] if "timeout" in name else [])
        for suite in suites
        for name in applicable(suite)
    ]
    return sorted(cases, key=lambda case: bool(case.marks))


@pytest.mark.parametrize(("suite", "name"), threading_cases())
def test_threading(suite, name, locks, monkeypatch):
    # The tests count the threads of the whole process; here the client's and those of other tests come and go.
    monkeypatch.setattr(lock_tests.threading_helper, "wait_threads_exit", lambda *_: contextlib.nullcontext())
    monkeypatch.setattr(lock_tests.threading_helper, "threading_setup", tuple)
    monkeypatch.setattr(lock_tests.threading_helper, "threading_cleanup", lambda *_: None)
    threads = threading.enumerate
    monkeypatch.setattr(threading, "enumerate", lambda: [one for one in threads() if one.name[:4] != "dlm-"])
    monkeypatch.setattr(lock_tests.support, "reap_children", lambda: None)  # it would take those of other tests
    case = suite(name)
    case.locktype = partial(adapters.ThreadLock, locks, reentrant=suite is lock_tests.RLockTests)
    case.semtype = partial(adapters.Semaphore, locks)
    case.barriertype = partial(adapters.Barrier, locks)
    case.defaultTimeout = PATIENCE_S  # no upper limits, as the machine may be busy
    case.assertTimeout = not_too_early
    case.debug()


@pytest.mark.parametrize("name", applicable(asyncio_tests.LockTests))
def test_asyncio(name, cluster, locks, monkeypatch):
    client, made = dlm.AsyncClient(cluster["a"].url), []

    def new_lock():
        made.append(adapters.Lock(client, locks))
        return made[-1]

    async def sleep(_):
        """The tests sleep to let the other tasks go as far as they can. Here that takes messages."""
        await turns()
        await soon(lambda: all(lock.settled() for lock in made))

    async def run():
        async with client:
            await getattr(asyncio_tests.LockTests(name), name)()

    changed = types.SimpleNamespace(**vars(asyncio) | {"Lock": new_lock, "sleep": sleep})
    monkeypatch.setattr(asyncio_tests, "asyncio", changed)
    asyncio.run(run())
