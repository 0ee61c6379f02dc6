"""Ways in which programs run code and take locks."""

import contextlib
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context

LONG_S = 20
BRIEF_S = 0.05


class Worker(ThreadPoolExecutor):
    """One thread of a pool."""

    def plain(self, function, *args):
        return self.submit(function, *args).result(2 * LONG_S)

    def job(self, function, *args, context=None):
        """Call a function in a copy of a context, as anyio and ``asyncio.to_thread`` do."""
        return self.plain((copy_context() if context is None else context.copy()).run, function, *args)


def in_own_thread(function):
    outcome = Future()

    def run():
        try:
            outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome.result(2 * LONG_S)


def by_with(lock):
    with lock as held:
        yield held


def by_exit_stack(lock):
    with contextlib.ExitStack() as stack:
        yield stack.enter_context(lock)


def by_acquire(lock):
    held = lock.acquire()
    try:
        yield held
    finally:
        lock.release()


def use(lock):
    with lock as held:
        return held
