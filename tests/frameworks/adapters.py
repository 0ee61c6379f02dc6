"""Locks and recipes with the signatures of ``threading`` and ``asyncio``, for ``test_cpython.py``.

All waiting and all exclusion is that of ``dlm``. docs/design/clients.md lists the differences.
"""

import threading
import uuid

import dlm


def new_name():
    return uuid.uuid4().hex


class ThreadLock:
    def __init__(self, locks, reentrant=False):
        self._lock = locks.lock(new_name(), reentrant=reentrant)
        self.release, self.locked = self._lock.release, self._lock.locked

    def acquire(self, blocking=True, timeout=-1):
        try:
            return bool(self._lock.acquire(blocking, timeout))
        except (dlm.LockTimeout, dlm.Deadlock):
            if timeout == -1:
                raise
            return False
        except ValueError:
            if timeout > threading.TIMEOUT_MAX:
                raise OverflowError from None
            raise

    def __enter__(self):
        return self._lock.__enter__()

    def __exit__(self, *error):
        return self._lock.__exit__(*error)

    def _recursion_count(self):
        return self._lock.count

    def _is_owned(self):
        return self._lock.count > 0


class Semaphore:
    def __init__(self, locks, value=1):
        self._semaphore = locks.semaphore(new_name(), value)
        self._permits = []

    def acquire(self, blocking=True, timeout=None):
        if not blocking and timeout is not None:
            raise ValueError("a try has no time-out")
        try:
            self._permits.append(self._semaphore.acquire(timeout=timeout if blocking else 0))
        except dlm.LockTimeout:
            return False
        return True

    def release(self, n=1):
        for _ in range(n):
            self._permits.pop(0).release()

    def __enter__(self):
        return self._semaphore.__enter__()

    def __exit__(self, *error):
        return self._semaphore.__exit__(*error)


class Barrier:
    n_waiting, broken = 0, False  # ``dlm`` has neither; the tests of the lockstep read them at their end

    def __init__(self, locks, parties, timeout=None):
        self._barrier = locks.barrier(new_name(), parties, timeout)
        self.parties = self._barrier.parties

    def wait(self, timeout=None):
        try:
            return self._barrier.wait(timeout)
        except dlm.LockTimeout:
            raise threading.BrokenBarrierError from None

    def abort(self):
        """The tests end with this."""


class Lock:
    """For tasks. The tests ask questions without ``await``, so ``observer``, a client for threads, answers them."""

    def __init__(self, locks, observer):
        self._lock = locks.lock(new_name())
        self._observed = observer.lock(self._lock.name)
        self._asking = 0
        self.release = self._lock.release

    async def acquire(self):
        self._asking += 1
        try:
            return bool(await self._lock.acquire())
        finally:
            self._asking -= 1

    async def __aenter__(self):
        await self._lock.__aenter__()

    async def __aexit__(self, *error):
        await self._lock.__aexit__(*error)

    def locked(self):
        return self._observe().locked()

    @property
    def _waiters(self):
        return self._observe().contenders()

    def _observe(self):
        self._observed.locked()  # meanwhile the daemon reads what the tasks have sent on their own socket
        return self._observed

    def settled(self):
        """True if each task in ``acquire`` stands in the node's queue: no request or grant is under way."""
        return self._asking == len(self._waiters) and (not self._asking or self.locked())
