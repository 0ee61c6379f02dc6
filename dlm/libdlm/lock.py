"""One lock of a ``Lockspace``: its operation in progress, and its callbacks."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any

from dlm.client.session import refusals
from dlm.client.session.core.lock_record import Record, Unlock
from dlm.client.session.core.states import FORKED, GRANTED
from dlm.client.session.handle import LockHandle
from dlm.errors import NotConnected
from dlm.libdlm.callbacks import Callbacks
from dlm.libdlm.status import Lksb, Status, status_of
from dlm.protocol.modes import COMPATIBLE, PR
from dlm.types.locks import Flag, Mode, Outcome
from vsync.errors import RequestFailed

if TYPE_CHECKING:
    from threading import RLock

    from dlm.client.session.core.base_session import BaseSession
    from dlm.client.session.session import Session


Ast = Callable[[Any], object]
Bast = Callable[[Any, Mode], object]
OnLost = Callable[[int, str], object]


class Unchanged(Enum):
    """The default of callback arguments: a conversion keeps the callback that the lock has."""

    UNCHANGED = 0


UNCHANGED = Unchanged.UNCHANGED


class BlockingCallback:
    """A blocking callback in the queue. A lock has at most one there: later ones are merged into it."""

    def __init__(self, lock: CallbackLock, mode: int, bast: Bast, arg: Any) -> None:
        self._lock = lock
        self.mode = mode
        self._bast = bast
        self._arg = arg

    def __call__(self) -> None:
        mode = self._lock.take_callback(self)
        if mode is not None:
            self._bast(self._arg, mode)


class _CallbackRecord(Record):
    """Passes what the session does to the lock, which queues callbacks."""

    __slots__ = ()

    keeps_block = True  # every lock of this interface belongs to the program

    def _lock(self) -> CallbackLock | None:
        return lock if isinstance(lock := self.handle(), CallbackLock) else None

    def needs_lease(self) -> bool:
        """Also while it waits: the completion of a grant is not delayed until the session has renewed its lease."""
        return not (self.released or self.is_dropped)

    def ends_with_block(self) -> bool:
        return (lock := self._lock()) is not None and self.is_in_use() and lock._announced and not lock.persistent

    def unlock(self, wait: bool) -> Sequence[Unlock]:
        if (lock := self._lock()) is not None:
            lock._abandon()
        return ()

    def recall(self) -> None:
        """Nothing would repeat the request."""

    def note_blocking(self, mode: int) -> None:
        if (lock := self._lock()) is not None:
            lock.note_blocking(mode)

    def mark_lost(self, reason: str, session: BaseSession | None = None) -> None:
        if (lock := self._lock()) is not None:
            lock.mark_lost(reason, session)


class CallbackLock(LockHandle):
    """A lock handle that reports by callbacks.

    All methods are called under ``guard``. Methods that end an operation return its status blocks; the
    caller wakes those who wait for them, with ``announce``, after it has left ``guard``.
    """

    _record_class = _CallbackRecord
    _announced = False  #: the completion of its grant has been queued

    def __init__(
        self, session: Session, guard: RLock, callbacks: Callbacks, name: bytes, mode: Mode, on_lost: OnLost | None
    ) -> None:
        self._guard = guard
        super().__init__(session, name, mode)
        self._record.keep = False  # its status blocks belong to one session
        self.operation: Lksb | None = None  #: the one in progress
        self.last = Lksb(self._serial, name)  #: the latest status block
        self.unlocking: Lksb | None = None  #: the status block of the unlock in progress
        self.cancel: object | None = None  #: stands for the cancel in progress
        self.deadlocked = False  #: report the cancel as a deadlock
        self.persistent = False
        self._callbacks = callbacks
        self._on_lost = on_lost
        self._ast: Ast | None = None
        self._bast: Bast | None = None
        self._astarg: Any = None
        self.reported_mode: Mode | None = None  #: in the last completion callback; ``None`` if the lock has ended
        self._callback: BlockingCallback | None = None  #: queued, and no completion was queued after it

    @property
    def over(self) -> bool:
        """True if the lock has ended and no operation on it is in progress."""
        return self.released and self.operation is None and (self.unlocking is None or self.unlocking.done)

    # -- operations

    def begin(self, lksb: Lksb, flags: Flag) -> None:
        """Note that an operation begins."""
        self.operation = self.last = lksb
        self.persistent = self.persistent or bool(flags & (Flag.PERSISTENT | Flag.ORPHAN))

    def call(self, ast: Ast | Unchanged | None, bast: Bast | Unchanged | None, astarg: Any) -> None:
        """Replace callbacks. Those of a conversion count from the call on, not from its completion."""
        self._ast = self._ast if isinstance(ast, Unchanged) else ast
        self._bast = self._bast if isinstance(bast, Unchanged) else bast
        self._astarg = self._astarg if isinstance(astarg, Unchanged) else astarg
        self._record.tells = self._bast is not None

    def limit_mode(self, lksb: Lksb, mode: Mode) -> None:
        """Give up at the call what the new mode does not allow: others may get it before the reply comes."""
        self._record.mode = lksb.mode = mode

    def interrupted(self, lksb: Lksb) -> None:
        """End a conversion whose call has failed. It may have been sent, so the mode stays what is certain."""
        if lksb is self.operation:
            self.operation = None

    def granted(self, lksb: Lksb, result: Mapping[str, Any]) -> list[Lksb]:
        """Complete a request or conversion that was granted."""
        if lksb.done:
            return []  # an unlock has ended it first
        if self._record.life is not GRANTED:
            self._record.mark_granted(result)
        elif self.operation in (lksb, None):  # else a later conversion has limited the mode
            self._record.mode = Mode(result.get("mode", self._record.mode))
            self._record.take(result, written=False)
        lksb.flags, lksb.fence = self.outcome, self.fence
        if result.get("value_read"):
            lksb.value = bytes(result.get("value") or b"")
        blocks = self._complete(lksb, Status.OK)
        self._announced = True
        if self._lost_reason is not None:  # the loss came before the reply
            self.report_loss(self._lost_reason)
        return blocks

    def refused(self, lksb: Lksb, failure: BaseException, old: Mode | None) -> list[Lksb]:
        """Complete a request (``old`` is ``None``) or a conversion from mode ``old`` that has failed."""
        if lksb.done:
            return []
        status = status_of(failure)
        if isinstance(failure, RequestFailed):
            lksb.error = refusals.refusal(failure, self.name)
            lksb.flags = Outcome(failure.more.get("flags", 0))
        else:
            lksb.error = NotConnected(str(failure))
        if old is None:
            self._record.mark_withdrawn()
        elif self.operation in (lksb, None):
            self._record.mode = Mode.NL if lksb.flags & Outcome.DEMOTED else old
        if status is Status.ECANCEL:
            self.cancel = None  # the reply to the cancel follows at once
            if self.unlocking is not None:
                status = Status.EUNLOCK
            elif self.deadlocked:
                status = Status.EDEADLK
        return self._complete(lksb, status)

    def gone(self, lksb: Lksb) -> list[Lksb]:
        """Complete an unlock. It also ends the operation in progress, which has no callback of its own."""
        if self.operation is not None:
            pending, self.operation = self.operation, None
            pending.mode, pending.status = None, Status.EUNLOCK
            return [pending, *self._complete(lksb, Status.EUNLOCK)]
        return self._complete(lksb, Status.EUNLOCK)

    def _complete(self, lksb: Lksb, status: Status) -> list[Lksb]:
        """Fill in the status block and queue the completion callback."""
        if lksb is self.operation:
            self.operation = None
            self.deadlocked = False
        holds = self._record.life is GRANTED and status is not Status.EUNLOCK and self._lost_reason is None
        lksb.mode = self._record.mode if holds else None
        lksb.status = status
        self.reported_mode = lksb.mode
        self._callback = None
        ours = status is Status.EUNLOCK and lksb is not self.unlocking
        if self._ast is not None and not ours:
            self._callbacks.add(partial(self._ast, lksb if self._astarg is None else self._astarg))
        return [lksb]

    # -- blocking callbacks

    def note_blocking(self, mode: int) -> None:
        """Queue a blocking callback: another client waits for ``mode``."""
        with self._guard:
            self._queue_blocking(mode)

    def _queue_blocking(self, mode: int) -> None:
        if self._bast is not None and not self._stale(mode):
            if self._callback is None:
                arg = self.last if self._astarg is None else self._astarg
                self._callback = BlockingCallback(self, mode, self._bast, arg)
                self._callbacks.add(self._callback)
            elif not PR < self._callback.mode >= mode:
                self._callback.mode = mode

    def take_callback(self, callback: BlockingCallback) -> Mode | None:
        """Return the mode to report, or ``None`` if the lock does not block it any more."""
        with self._guard:
            if self._callback is callback:
                self._callback = None
            return None if self._stale(callback.mode) else Mode(callback.mode)

    def _stale(self, mode: int) -> bool:
        """True if the lock does not block ``mode`` any more: it was converted or has ended."""
        if self.reported_mode is None or self.released or self._lost_reason is not None:
            return True
        return COMPATIBLE[self.reported_mode][mode]

    # -- loss

    def _abandon(self) -> None:
        """End the lock without a completion callback, as ``Lockspace.close`` does."""
        with self._guard:
            self._record.mark_withdrawn()
            self._session.post("unlock", {"h": self._serial})

    def mark_lost(self, reason: str, session: BaseSession | None = None) -> None:
        """Note the loss and queue ``on_lost``; see ``Record.mark_lost``."""
        if reason == FORKED:  # another thread of the parent may have had the guard
            return
        with self._guard:
            Record.mark_lost(self._record, reason, session)
            if self._lost_reason is not None:
                self.report_loss(self._lost_reason)

    @property
    def watched(self) -> bool:
        """True if the program has been told of the grant, and has neither unlocked nor been told of a loss."""
        return self._announced and not self.released and self._on_lost is not None

    def report_loss(self, reason: str) -> None:
        """Queue ``on_lost`` if the lock is ``watched``; afterwards it is not."""
        if self.watched and self._on_lost is not None:
            on_lost, self._on_lost = self._on_lost, None
            self._callbacks.add(partial(on_lost, self._serial, reason), urgent=True)
