"""Writes the locks that a program has lost to the logger ``dlm.losses``.

A loss may be noticed in a signal handler or in the channel's reader, where a log handler must not run. So losses
are queued, and a worker writes them. The first ones are written at once, and further ones once a second.
"""

from __future__ import annotations

import atexit
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from dlm.client.session.flows import LockDriver
from dlm.types.names import name_text
from vsync.helpers.forked import call_in_child

PAUSE_US = 1_000_000
NAMES_PER_LINE = 10
_WAKING = 8  #: So many queued losses wake the worker. One would not do, as an interrupt may prevent its call.

SESSIONS_LOG, LOCKS_LOG = logging.getLogger("dlm.sessions"), logging.getLogger("dlm.locks")
_log = logging.getLogger("dlm.losses")
_no_output = logging.NullHandler()
UNWRITTEN: set[_Queue] = set()  #: these are written at exit

if TYPE_CHECKING:
    from dlm.client.session.refusals import Title

    class _Queue(Protocol):
        def write(self) -> None: ...

    class _Lock(Protocol):
        name: bytes
        title: Title | None
        is_loss_logged: bool

        @property
        def space(self) -> str: ...


class Loss:
    """One entry of the queue. ``fence`` is 0 if the program has dropped the handle."""

    def __init__(self, lock: _Lock, fence: int, reason: str, cause: str) -> None:
        self.lock, self.fence, self.reason, self.cause = lock, fence, reason, cause


class LossLog:
    """The losses of one client that are not written yet. Any thread may add one."""

    def __init__(self, clock_us: Callable[[], int]) -> None:
        self._clock_us = clock_us
        self._queue: deque[Loss] = deque()
        self._quiet_until = 0
        self._wake: Callable[[], None] | None = None

    def add(self, loss: Loss, driver: LockDriver) -> None:
        """Queue a loss. Each lock is written once, however often it is added."""
        self._queue.append(loss)
        UNWRITTEN.add(self)
        if len(self._queue) <= _WAKING:
            driver.later(lambda: self._start(driver))

    def _start(self, driver: LockDriver) -> None:
        self._wake = self._wake or driver.worker("dlm-loss-log", self._write_due)
        self._wake()

    def _write_due(self) -> float | None:
        """Write the queue, unless that was just done. Return the seconds until the next call, if one is needed."""
        if not self._queue:
            return None
        now = self._clock_us()
        if now >= self._quiet_until:
            self._quiet_until = now + PAUSE_US
            self.write()
        return (self._quiet_until - now) / 1e6

    def write(self) -> None:
        """Write one line for each cause."""
        UNWRITTEN.discard(self)
        by_cause: dict[str, list[Loss]] = {}
        with contextlib.suppress(IndexError):  # another thread may take the last one
            while self._queue:
                loss = self._queue.popleft()
                if not loss.lock.is_loss_logged:
                    loss.lock.is_loss_logged = True
                    by_cause.setdefault(loss.cause, []).append(loss)
        for cause, losses in by_cause.items():
            names = describe([(loss.lock, loss.fence) for loss in losses])
            fields = {"reason": losses[0].reason, "count": len(losses)}
            if len(losses) == 1:
                text = "%s was lost: %s" if losses[0].lock.title else "lock %s was lost: %s"
                _log.warning(text, names, cause, extra=fields)
            else:
                _log.warning("%d locks were lost: %s. They are %s", len(losses), cause, names, extra=fields)


def is_enabled(logger: logging.Logger, level: int) -> bool:
    """Do what ``Logger.isEnabledFor`` does, which takes a mutex."""
    return not logger.disabled and logger.manager.disable < level >= logger.getEffectiveLevel()


def keep_off_stderr() -> None:
    """For programs that report losses themselves: without any handler, Python would print each warning."""
    _log.addHandler(_no_output)


def forget_unwritten() -> None:
    """Do not write the queued losses at exit. They belong to a parent process, or to a finished simulation."""
    UNWRITTEN.clear()


def describe(locks: Sequence[tuple[_Lock, int]]) -> str:
    """Name the first locks, each with its fencing token unless that is 0, and count the others."""
    names = []
    for lock, fence in locks[:NAMES_PER_LINE]:
        space = "" if lock.space == "default" else f" of lockspace {lock.space!r}"
        name = lock.title.text if lock.title else repr(name_text(lock.name))
        names.append(f"{name}{space}{f' (fence {fence})' if fence else ''}")
    return ", ".join(names) + (f" and {len(locks) - len(names)} more" if len(locks) > len(names) else "")


@atexit.register
def _write_all() -> None:
    for log in UNWRITTEN.copy():
        log.write()


call_in_child(forget_unwritten)
