"""A lock of tooz: one object, which several threads may acquire and any thread may release."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import NamedTuple, Self
from weakref import WeakSet

from tooz import ToozError, locking, utils

from dlm.client.session.held import Held
from dlm.client.session.owners.surroundings import running_generator
from dlm.errors import LockLost, NotConnected
from dlm.recipes.acquirers import Acquirers, acquirer
from dlm.tooz_driver.backend import Backend, log, translated
from dlm.tooz_driver.encoding import lock_name
from dlm.tooz_driver.hub import Hub, at_hub, caller
from dlm.types.locks import Mode
from dlm.types.names import name_bytes, name_text
from vsync.flows.deadline import Deadline
from vsync.flows.dialer import RETRY_S
from vsync.helpers.forked import close_in_child


class _Hold(NamedTuple):
    """One ``acquire`` that has had no ``release`` yet. It stays if its lock is lost."""

    thread: threading.Thread
    held: Held
    backend: Backend
    generator: FrameType | None  #: the one that has acquired it; a pool may resume it in any thread


class VsyncLock(locking.Lock):
    """EX, or PR if it is shared. A thread means its own latest hold, and without one the oldest of the others.

    Only a caller that has never tried to acquire the lock can release that of another.
    """

    def __init__(self, name: bytes, backend: Callable[[], Backend], hub: Hub) -> None:
        super().__init__(name)
        self._key = lock_name(name_bytes(name))
        self._backend, self._hub = backend, hub
        self._blocks: list[threading.Thread] = []  #: those that are in a ``with`` block
        self._reset()
        close_in_child(self._reset)

    def _reset(self) -> None:
        self._mutex = threading.RLock()
        self._holds: list[_Hold] = []
        self._acquirers = Acquirers()
        self._doubted: WeakSet[Held] = WeakSet()  #: ``is_still_owner`` has been false, so the work may have stopped

    @at_hub
    def acquire(self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None) -> bool:
        """Return whether the lock was granted in time. A number for ``blocking`` is the time-out."""
        self._acquirers.add(acquirer())
        waits, timeout = utils.convert_blocking(blocking, timeout)
        deadline = Deadline((timeout and max(timeout, 0)) if waits else 0)
        backend = self._backend()
        with self._mutex:
            own = self._own()
            if shared and own and own.held.mode is Mode.PR and own.held.valid:
                # A new request would stand behind a writer that waits for this thread.
                self._holds.append(own._replace(thread=caller(), generator=running_generator()))
                return True
        with translated():
            held = self._request(backend, Mode.PR if shared else Mode.EX, deadline)
        if held is not None:
            self._holds.append(_Hold(caller(), held, backend, running_generator()))
        return held is not None

    def _request(self, backend: Backend, mode: Mode, deadline: Deadline) -> Held | None:
        """Wait for a daemon that is away or drains. The client's own ``patience`` would make a try wait, too."""
        patience, session = None, None
        while True:
            try:
                return backend.hold(self._key, mode, deadline.rest())
            except (NotConnected, LockLost):
                if patience is None or session is not backend.client._connection.session:
                    patience, session = Deadline(backend.options.timeout), backend.client._connection.session
                if backend.closed or deadline.over or patience.over:
                    raise
            time.sleep(deadline.within(RETRY_S))

    @at_hub
    def release(self) -> bool:
        """Return False if it was not acquired, if others may have had it, or if ``is_still_owner`` was false."""
        hold, valid = self._end(self._own if acquirer() in self._acquirers else self._meant)
        return hold is not None and valid and hold.held not in self._doubted

    @at_hub
    def is_still_owner(self) -> bool:
        """True if the lock is certainly held at this moment. That takes no message."""
        if (hold := self._meant()) is None:
            return False
        if not (is_valid := hold.held.valid):
            self._doubted.add(hold.held)
        return is_valid

    @property
    @at_hub
    def fence(self) -> int | None:
        """The fencing token; ``None`` if the lock is not acquired."""
        hold = self._meant()
        return None if hold is None else hold.held.fence

    @at_hub
    def break_(self) -> bool:
        """Take the lock away from all its holders. Return False if it had none."""
        with translated():
            return bool(self._backend().client.break_lock(self._key))

    def __enter__(self, blocking: bool = True, shared: bool = False, timeout: int | None = None) -> Self:
        super().__enter__(blocking, shared, timeout)
        self._blocks.append(caller())
        return self

    @at_hub
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """If the body has released the lock, another thread may have it by now: that one keeps it."""
        own = self._own()
        thread = own.thread if own else caller()
        if entered := thread in self._blocks:
            self._blocks.remove(thread)
        hold, valid = self._end(self._own if entered else self._meant)
        if hold and not entered and hold.thread in self._blocks:  # a generator has moved to this thread
            self._blocks.remove(hold.thread)
        if hold and error is None:
            if not valid:
                raise ToozError(f"lock {name_text(self._key)!r} was lost before the end of its block")
            if hold.held in self._doubted:
                raise ToozError(
                    f"the work under {name_text(self._key)!r} may have stopped: is_still_owner() was false"
                )

    def _own(self) -> _Hold | None:
        thread, generator, holds = caller(), running_generator(), self._holds[::-1]
        of_generator = [hold for hold in holds if generator is not None and hold.generator is generator]
        return next(iter(of_generator or [hold for hold in holds if hold.thread is thread]), None)

    def _meant(self) -> _Hold | None:
        return self._own() or next(iter(self._holds), None)

    def _end(self, which: Callable[[], _Hold | None]) -> tuple[_Hold | None, bool]:
        """End a hold. Return it, and whether it was valid."""
        with self._mutex:
            if (hold := which()) is None:
                return None, False
            self._holds.remove(hold)
            valid, last = hold.held.valid, all(other.held is not hold.held for other in self._holds)
        if last:
            hold.backend.release([hold.held])
        if not valid and not hold.backend.closed:
            log.error("lock %r was not valid at its release: another client may have held it", name_text(self._key))
        return hold, valid
