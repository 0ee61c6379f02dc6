"""``Lksb``, the status block that an operation of a ``Lockspace`` returns at once, and its ``Status``."""

from __future__ import annotations

import errno
import logging
from concurrent.futures import Future
from enum import IntEnum

from dlm.errors import DLMError
from dlm.types.locks import Mode, Outcome
from dlm.types.names import name_text
from vsync.errors import RequestFailed
from vsync.helpers.timeouts import seconds_to_wait

__all__ = ["Lksb", "Status", "status_of"]


class Status(IntEnum):
    """The state of an operation; the values are those of errno and libdlm.

    Mistakes of the caller are exceptions, never a status.
    """

    OK = 0  #: granted
    EINPROGRESS = errno.EINPROGRESS  #: no outcome yet
    EAGAIN = errno.EAGAIN  #: not free and NOQUEUE was given, or the orphan has another mode
    EDEADLK = errno.EDEADLK  #: refused because of a deadlock; ``error.cycle`` has its requests
    ETIMEDOUT = errno.ETIMEDOUT  #: not granted in time
    ECANCEL = 0x10001  #: withdrawn; a conversion keeps the old mode
    EUNLOCK = 0x10002  #: the lock has been released
    ENOENT = errno.ENOENT  #: there is no orphan to adopt, or no such lock
    EBUSY = errno.EBUSY  #: another operation is in progress
    EINVAL = errno.EINVAL  #: the node refuses the request as not valid
    ENOMEM = errno.ENOMEM  #: too many locks of this node on one name
    EPERM = errno.EPERM  #: this user has no permission
    ENOTCONN = errno.ENOTCONN  #: the session has ended, or its node has left the primary component


#: code of a refusal -> status
_STATUS = {
    "again": Status.EAGAIN,
    "deadlock": Status.EDEADLK,
    "timeout": Status.ETIMEDOUT,
    "canceled": Status.ECANCEL,
    "unknown": Status.ENOENT,
    "busy": Status.EBUSY,
    "too_many": Status.ENOMEM,
    "permission": Status.EPERM,
    "no_quorum": Status.ENOTCONN,
    "lost": Status.ENOTCONN,
}


def status_of(failure: BaseException) -> Status:
    """Return the status for the failure of a request."""
    if isinstance(failure, RequestFailed):
        return _STATUS.get(failure.code, Status.EINVAL)
    return Status.ENOTCONN


class Lksb:
    """The status block of one operation on one lock. Each operation has its own.

    Its attributes do not change any more when ``status`` is not ``EINPROGRESS``:

    ``lkid`` – the id of the lock in its session; it can be used at once, to cancel the request, for example;
    ``name`` – the name of the resource;
    ``mode`` – the mode that is certainly held, during the operation and after it; ``None``: no mode;
    ``flags`` – a ``dlm.Outcome``;
    ``fence`` – the fencing token, 0 before the first grant;
    ``value`` – the caller's value block: as given, unless the operation has read another one;
    ``error`` – the exception that ``dlm.Client`` would raise if ``status`` is neither ``OK`` nor ``EUNLOCK``.
    """

    def __init__(
        self, lkid: int, name: bytes, value: bytes = b"", mode: Mode | None = None, fence: int = 0
    ) -> None:
        self.lkid = lkid
        self.name = name
        self.status = Status.EINPROGRESS
        self.mode = mode
        self.flags = Outcome(0)
        self.fence = fence
        self.value = value
        self.error: DLMError | None = None
        self._over: Future[Status] = Future()

    @property
    def done(self) -> bool:
        """True if the operation has an outcome."""
        return self.status is not Status.EINPROGRESS

    @property
    def future(self) -> Future[Status]:
        """A new future for the outcome. Its callbacks must not block.

        Cancelling it is not possible; ``Lockspace.cancel`` cancels the operation.
        """
        mine: Future[Status] = Future()
        mine.set_running_or_notify_cancel()
        self._over.add_done_callback(lambda over: mine.set_result(over.result()))
        return mine

    def wait(self, timeout: float | None = None) -> Status:
        """Wait for the outcome and return it; return ``EINPROGRESS`` after ``timeout`` seconds."""
        try:
            return self._over.result(seconds_to_wait(timeout))
        except TimeoutError:
            return Status.EINPROGRESS

    def announce(self) -> None:
        """Wake those who wait. The lockspace calls this once, when the block is complete."""
        try:
            self._over.set_result(self.status)
        except SystemExit:  # from a callback of the future; it would end the thread that reads all replies
            logging.getLogger("dlm").exception("a callback failed")

    def __repr__(self) -> str:
        mode = self.mode.name if self.mode is not None else "-"
        return f"<Lksb {self.lkid} {name_text(self.name)!r} {self.status.name} {mode} fence={self.fence}>"
