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
from vsync.ipc.reply import Reply, wait_until


class Status(IntEnum):
    """The status of a :class:`~dlm.Lockspace` operation. The numeric values are those of errno and libdlm.

    Mistakes by the caller raise exceptions instead of producing a status.
    """

    OK = 0  #: The lock was granted.
    EINPROGRESS = errno.EINPROGRESS  #: The operation has not completed yet.
    #: The lock was not free and ``NOQUEUE`` was set, or the orphan to adopt has a different mode.
    EAGAIN = errno.EAGAIN
    #: The request was refused because of a deadlock. The status block's ``error.cycle`` lists the requests
    #: involved.
    EDEADLK = errno.EDEADLK
    ETIMEDOUT = errno.ETIMEDOUT  #: The lock was not granted in time.
    ECANCEL = 0x10001  #: The operation was cancelled. A cancelled conversion keeps the previous mode.
    EUNLOCK = 0x10002  #: The lock has been released.
    ENOENT = errno.ENOENT  #: There is no orphan to adopt, or no such lock.
    EBUSY = errno.EBUSY  #: Another operation is in progress.
    EINVAL = errno.EINVAL  #: The node refused the request as invalid.
    ENOMEM = errno.ENOMEM  #: This node has too many locks on one name.
    EPERM = errno.EPERM  #: This user lacks permission.
    ENOTCONN = errno.ENOTCONN  #: The session has closed, or its node has left the primary view.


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
    """The lock status block, which reports the outcome of a :class:`~dlm.Lockspace` operation.

    Each operation has its own block. The attributes are final once ``status`` is no longer ``EINPROGRESS``.
    """

    def __init__(
        self, lkid: int, name: bytes, value: bytes = b"", mode: Mode | None = None, fence: int = 0
    ) -> None:
        #: The ID of the lock within its session. You can use it immediately, for example to cancel the request.
        self.lkid = lkid
        self.name = name  #: The name of the locked resource.
        self.status: Status = Status.EINPROGRESS  #: The :class:`~dlm.Status` of the operation.
        #: The mode that is certain to be held, during and after the operation, or ``None`` if no mode is held.
        self.mode = mode
        self.flags: Outcome = Outcome(0)  #: The :class:`~dlm.Outcome` flags of the operation.
        self.fence = fence  #: The fencing token, or 0 before the first grant.
        #: The value block that the caller passed, unless the operation has read a different one.
        self.value = value
        #: If the operation has failed, or a release could not write its value, the exception that
        #: :class:`~dlm.Client` would have raised. Otherwise ``None``.
        self.error: DLMError | None = None
        self._over: Future[Status] = Future()
        # ``wait`` must avoid the future's mutex, because an exception from a signal handler could leave it locked.
        self._completed = completed = Reply()
        self._over.add_done_callback(lambda _: completed.settle(None, None))  # before any callback of the program

    @property
    def done(self) -> bool:
        """Whether the operation has completed."""
        return self.status is not Status.EINPROGRESS

    @property
    def future(self) -> Future[Status]:
        """A new future for the final status. Callbacks that you add to it must not block.

        The future cannot be cancelled. To cancel the operation, call :meth:`dlm.Lockspace.cancel`.
        """
        mine: Future[Status] = Future()
        mine.set_running_or_notify_cancel()
        self._over.add_done_callback(lambda over: mine.set_result(over.result()))
        return mine

    def wait(self, timeout: float | None = None) -> Status:
        """Wait until the operation completes.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            The final status, or ``EINPROGRESS`` if the timeout expired. The operation continues in that case.
        """
        is_complete = wait_until(self._completed.done, seconds_to_wait(timeout), self._completed)
        return self.status if is_complete else Status.EINPROGRESS

    def _announce(self) -> None:
        """Wake those who wait. The lockspace calls this once, when the block is complete."""
        try:
            self._over.set_result(self.status)
        except SystemExit:  # from a callback of the future; it would end the thread that reads all replies
            logging.getLogger("dlm").exception("a callback failed")

    def __repr__(self) -> str:
        mode = self.mode.name if self.mode is not None else "-"
        return f"<Lksb {self.lkid} {name_text(self.name)!r} {self.status.name} {mode} fence={self.fence}>"
