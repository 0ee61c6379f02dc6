"""One of two teams of workers in ``test_counting.py``: ``python counting.py KIND TEAM``.

They append to the file ``numbers``, and note in ``events`` what happens to them. The test gives orders by files.
The size of the file ``goal`` says how far they may count.
"""

import asyncio
import contextlib
import fcntl
import os
import random
import signal
import sys
import threading
import time
import traceback

import dlm

WORKERS = 4  #: in a team
LINE = b"%5d\n"
FORK_EVERY = 200

locks = dlm.Client()
task_locks = dlm.AsyncClient()
losers = set()  #: has this process from a loss until it holds the lock again


class SoftLimit(Exception):
    pass


def note(event):
    with open("events", "ab", buffering=0) as events:
        events.write(f"{event}\n".encode())


def ordered(what):
    """True for the one worker that gets the order."""
    try:
        os.unlink(f"{what}-{sys.argv[2]}")
    except FileNotFoundError:
        return False
    return True


# -- under the lock
#
# ``flock`` makes the check and the write one step: a holder could lose its daemon between them (docs/fencing.md).
# It does not reach from the read to the write. So two valid holders would write the same number.


def read():
    with open("numbers", "rb", buffering=0) as numbers:
        fcntl.flock(numbers, fcntl.LOCK_EX)
        return numbers.seek(0, os.SEEK_END) // len(LINE % 0) + 1


def write(held, number):
    if ordered("die"):
        note("kill -9")
        os.kill(os.getpid(), signal.SIGKILL)
    if ordered("stay"):
        try:
            stay(held)
        finally:
            stay(held)  # also beyond its time limit
    if os.getpid() in losers:
        note("lock after a loss")
        losers.clear()
    if number > os.path.getsize("goal"):
        time.sleep(0.01)
        return
    with open("numbers", "ab", buffering=0) as numbers:
        fcntl.flock(numbers, fcntl.LOCK_EX)
        held.check()
        numbers.write(LINE % number)
    if number % FORK_EVERY == 0:
        with limit_paused():
            fork(child, held)


@contextlib.contextmanager
def limit_paused():
    """An exception in the fork hooks of ``logging`` leaves its mutex locked, and other threads hang."""
    rest = threading.current_thread() is threading.main_thread() and signal.setitimer(signal.ITIMER_REAL, 0)[0]
    yield
    if rest:
        signal.setitimer(signal.ITIMER_REAL, rest)


def stay(held):
    """Hold the lock until its daemon ends."""
    while True:
        held.check()
        time.sleep(0.01)


def fork(work, *args):
    if pid := os.fork():
        return pid
    try:
        work(*args)
    except BaseException:  # noqa: BLE001 - the test fails by the note
        note(f"error {traceback.format_exc()!r}")
    finally:
        os._exit(0)


def child(inherited):
    """It has not got its parent's lock, and gets one of its own from the same client."""
    assert not inherited.valid
    if isinstance(inherited, dlm.AsyncHeld):
        asyncio.run(child_task())
    else:
        with contextlib.suppress(dlm.LockLost), locks.lock("child"):
            note("fork")


async def child_task():
    with contextlib.suppress(dlm.LockLost):
        async with task_locks.lock("child"):
            note("fork")


def survive(error, limit):
    """Note why a worker was interrupted. Only a time limit and a loss may do that."""
    if type(error) is limit:
        note("time limit")
    elif not isinstance(error, dlm.LockLost):
        note(f"error {''.join(traceback.format_exception(error))!r}")
    else:
        losers.add(os.getpid())
        note("loss")


def count():
    while True:
        with locks.lock("count") as held:
            write(held, read())


def time_limit():
    return random.uniform(0.001, 0.3)


# -- the kinds of workers


def raise_limit(*_):
    raise SoftLimit


def worker():
    """Signals reach only the main thread, so the others have no time limits."""
    limited = threading.current_thread() is threading.main_thread()
    if limited:
        signal.signal(signal.SIGALRM, raise_limit)
    while True:
        try:
            try:
                if limited:
                    signal.setitimer(signal.ITIMER_REAL, time_limit())
                count()
            finally:
                if limited:
                    signal.setitimer(signal.ITIMER_REAL, 0)
        except Exception as error:  # noqa: BLE001
            survive(error, SoftLimit)


def threads():
    for _ in range(WORKERS - 1):
        threading.Thread(target=worker, daemon=True).start()
    worker()


async def task():
    while True:
        try:
            async with asyncio.timeout(time_limit()):
                while True:
                    async with task_locks.lock("count") as held:
                        number = read()
                        await asyncio.sleep(0)
                        write(held, number)
        except Exception as error:  # noqa: BLE001
            survive(error, TimeoutError)


async def tasks():
    await asyncio.gather(*(task() for _ in range(WORKERS)))


def supervise(processes, work):
    for _ in range(processes):
        fork(work)
    while True:
        os.wait()
        fork(work)


def celery(team, port):
    """Each task counts until Celery's own soft time limit ends it."""
    from celery import Celery
    from celery.exceptions import SoftTimeLimitExceeded
    from redis import Redis

    app = Celery(broker=f"redis://127.0.0.1:{port}")
    app.conf.update(task_default_queue=team, worker_enable_remote_control=False)

    @app.task(name="count")
    def count_task():
        while True:
            try:
                count()
            except Exception as error:  # noqa: BLE001
                survive(error, SoftTimeLimitExceeded)
                if SoftTimeLimitExceeded in (type(error), type(error.__context__)):
                    return

    def feed():
        queue = Redis("127.0.0.1", int(port))
        while True:
            for _ in range(4 * WORKERS - queue.llen(team)):
                count_task.apply_async(soft_time_limit=0.5 + time_limit())
            time.sleep(0.2)

    fork(feed)
    app.worker_main(["--quiet", "worker", f"--concurrency={WORKERS}", "--without-mingle", "--without-gossip"])


def main(kind, *arguments):
    locks.open()  # all workers are forked from a process that has a session
    match kind:
        case "threads":
            supervise(1, threads)
        case "prefork":
            supervise(WORKERS, worker)
        case "asyncio":
            supervise(1, lambda: asyncio.run(tasks()))
        case "celery":
            celery(*arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
