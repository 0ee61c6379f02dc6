"""The exceptions of this package. They can be pickled, and their details are available as attributes.

::

    DLMError
    ├── LockError
    │   ├── LockTimeout      also TimeoutError: not granted in time, or not free
    │   ├── LockLost         the lock was taken away, or may have been
    │   │   └── LockSuspended    the lease has expired, but the lock may become valid again
    │   ├── NotHeld          also RuntimeError: the handle was already released
    │   ├── LockBusy         also RuntimeError: another conversion of this lock is in progress
    │   ├── Deadlock         the request would have waited forever
    │   ├── LockCancelled    the request was withdrawn
    │   └── ForkedProcess    also RuntimeError: the handle belongs to the parent process
    ├── NotConnected         also vsync.NotConnected and ConnectionError: the daemon is unavailable
    │   ├── NoQuorum         the node is not in the primary view
    │   └── SessionLost      the daemon has restarted, and the caller still relies on a lock that is lost
    ├── PermissionDenied     also PermissionError: the lockspace, lock, job or counter belongs to a different user
    ├── SpaceExists          the lockspace already exists
    ├── SpaceBusy            the lockspace has locks, or is being released
    ├── InvalidRequest       also ValueError: a name, mode, flag or value that is not valid
    │   ├── NoSuchSpace      the lockspace does not exist, or is not open
    │   └── NotSupported     parent locks, range locks, or another request that the daemon does not support
    ├── StaleFence           storage refused a fencing token: a later holder has written
    └── ConfigError          also ValueError: an invalid URL, option or configuration value
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from vsync import errors as vsync_errors

if TYPE_CHECKING:
    from dlm.types.deadlock import Waiting
    from dlm.types.locks import Holder

__all__ = [
    "ConfigError", "DLMError", "Deadlock", "ForkedProcess", "InvalidRequest", "LockBusy", "LockCancelled",
    "LockError", "LockLost", "LockSuspended", "LockTimeout", "NoQuorum", "NoSuchSpace", "NotConnected",
    "NotHeld", "NotSupported", "PermissionDenied", "SessionLost", "SpaceBusy", "SpaceExists", "StaleFence",
]  # fmt: skip


class DLMError(Exception):
    """The base class of all exceptions in this package.

    ``str(error)`` is a message for humans. Programs should use the attributes instead of parsing the message.

    Attributes:
        rule (str): The identifier of the rule that the request violated, or an empty string.
            :doc:`/docs/reference/exceptions` lists the rules.
    """

    rule = ""
    _is_busy = False  # the node runs, but has too much to read. A move would only withdraw all that waits there

    def __init__(self, message: str = "") -> None:
        super().__init__(message)

    def __str__(self) -> str:
        return str(self.args[0]) if self.args else ""

    def __reduce__(self) -> tuple[Any, ...]:
        # The default would lose the keyword arguments. __dict__ has them, and the notes.
        return _rebuild, (type(self), str(self)), dict(self.__dict__)


def _rebuild(kind: type[DLMError], message: str) -> DLMError:
    error = kind.__new__(kind, message)
    error.args = (message,)
    return error


class LockError(DLMError):
    """The base class of exceptions that concern a particular lock.

    Attributes:
        name (bytes): The name of the lock. May be empty.
    """

    def __init__(self, message: str = "", *, name: bytes = b"", rule: str = "") -> None:
        super().__init__(message)
        self.name = name
        self.rule = rule or self.rule


class LockTimeout(LockError, TimeoutError):
    """The lock was not granted within the timeout. The request has been withdrawn.

    If the timeout expires while the client cannot connect, the exception is also a :exc:`~dlm.NotConnected`.

    Attributes:
        timeout (float | None): The timeout in seconds. 0 means that the call did not wait and the lock was not
            free.
        reason (str): Why the lock was not granted. ``held`` means that another owner holds it, ``no_quorum`` that
            the node has no quorum or no lease, ``recovery`` that grants are delayed after a failure, ``disks`` that
            most nodes cannot store a job record, counter or lockspace, and ``no_daemon`` that the daemon is
            unavailable or overloaded.
        holders (tuple[dlm.Holder, ...]): Up to three locks that were held on the name when the request was refused.
            The message also names them. For a semaphore, this is the holder of one of its permits. Empty for
            barriers, and if the node reported no holders, for example because it has no quorum or is overloaded.
    """

    holders: tuple[Holder, ...] = ()
    _was_taken = False  # the node has refused a try, which proves a conflict even if it names no holder

    def __init__(
        self, message: str = "", *, name: bytes = b"", timeout: float | None = None, reason: str = "held"
    ) -> None:
        super().__init__(message, name=name)
        self.timeout = timeout
        self.reason = reason


class LockLost(LockError):
    """The lock was taken away from its holder, or may have been.

    Stop using the resource that the lock protects. The most important values of ``reason`` follow;
    :doc:`/docs/reference/codes` explains the others.

    - ``lease``: the lease has expired, for example because the node has no quorum. See :class:`LockSuspended`.
    - ``evicted``: the cluster continued without the node, or started a new lock table.
    - ``daemon_gone``: the daemon exited, or the connection to it was lost.
    - ``leaving``: the node is leaving the cluster gracefully.
    - ``session_closed``: the program closed the client while it held the lock.
    - ``broken``: the lock was revoked with :meth:`dlm.Client.break_lock` or ``dlm break``.
    - ``max_hold``: the lock was held for longer than its ``max_hold``.
    - ``forgotten``: the library released the lock, because the program last saw it invalid and ignored its return.

    Attributes:
        fence (int): The fencing token of the lost lock.
        reason (str): Why the lock was lost.
    """

    def __init__(self, message: str = "", *, name: bytes = b"", fence: int = 0, reason: str = "broken") -> None:
        super().__init__(message, name=name)
        self.fence = fence
        self.reason = reason


class LockSuspended(LockLost):
    """The lease has expired, so the lock is not valid at the moment.

    This happens, for example, when the node is not running or has lost contact with the other members. ``reason``
    is ``lease``. Another client may be granted the lock, so stop using the resource that it protects. If the node
    returns before the lock is taken away, the lock becomes valid again; :meth:`dlm.Held.wait_valid` waits for that.
    The exception is final if it comes from a release, or from the end of a block.
    """


class NotHeld(LockError, RuntimeError):
    """The lock was already released, was never granted, or does not exist."""


class LockBusy(LockError, RuntimeError):
    """Another operation on this lock is in progress. A lock allows only one operation at a time."""

    rule = "E10"


class Deadlock(LockError):
    """The request was refused because it would have waited forever.

    The caller keeps the locks that it already holds.

    Attributes:
        cycle (tuple[dlm.Waiting, ...]): The requests that wait for each other, starting with the refused request.
            Each waits for a lock that belongs to the owner of the next request, and the last waits for the owner of
            the first. May be empty.
    """

    def __init__(self, message: str = "", *, name: bytes = b"", cycle: tuple[Waiting, ...] = ()) -> None:
        super().__init__(message, name=name)
        self.cycle = cycle


class LockCancelled(LockError):
    """The request was withdrawn before the lock was granted."""


class ForkedProcess(LockError, RuntimeError):
    """A forked child process used a lock handle or an embedded node that belongs to its parent."""


class NotConnected(DLMError, vsync_errors.NotConnected, ConnectionError):
    """The client has no connection to a daemon. ``except vsync.NotConnected`` also catches this exception.

    Attributes:
        url (str | None): The URL that the client tried, or ``None`` if it is not known.
    """

    def __init__(self, message: str = "", *, url: str | None = None) -> None:
        super().__init__(message)
        self.url = url


class NoDaemon(LockTimeout, NotConnected):
    """The timeout has expired while the client had no daemon. A handler for either exception catches it."""


NoDaemon.__name__ = LockTimeout.__name__  # programs report it to their users, who can look up only the public name


class NotStored(NotConnected):
    """The disks have not confirmed a value in time. A change may still take effect when they are repaired."""

    reason = "disks"


NotStored.__name__ = NotConnected.__name__


class NoQuorum(NotConnected):
    """The node is not in the primary view, and the call does not wait for a quorum."""


class SessionLost(NotConnected):
    """The caller still relies on locks that were lost with the previous session.

    This happens, for example, after the daemon restarts. The caller cannot acquire new locks until it has left the
    ``with`` blocks of the lost locks, or has released or checked their handles. If the program no longer has a
    reference to a handle, that loss is reported only once.

    Attributes:
        handles (tuple): The handles of the lost locks. Empty in an exception that was unpickled.
    """

    handles: tuple[Any, ...] = ()

    def __init__(self, message: str = "", *, handles: tuple[Any, ...] = ()) -> None:
        super().__init__(message)
        self.handles = handles

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), str(self)), {**self.__dict__, "handles": ()}  # they belong to this process


class InvalidRequest(DLMError, ValueError):
    """The request is invalid, for example because of its name, flags or value block.

    If the request violated one of the rules in :doc:`/docs/reference/exceptions`, ``rule`` identifies that rule.

    Attributes:
        code (str): A short identifier for the reason. Codes do not change between releases.
    """

    def __init__(self, message: str = "", *, code: str = "invalid", rule: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.rule = rule


class NoSuchSpace(InvalidRequest):
    """The lockspace does not exist, has been released, or is not open in this session."""


class _SpaceError(DLMError):
    def __init__(self, message: str = "", *, space: str = "") -> None:
        super().__init__(message)
        self.space = space


class PermissionDenied(_SpaceError, PermissionError):
    """The user lacks permission for a lockspace, or for a different user's locks, orphans, jobs or counters.

    Opening a lockspace requires both read and write permission. Only its owner and root can release it.

    Attributes:
        space (str): The name of the lockspace. May be empty.
    """


class SpaceExists(_SpaceError):
    """A lockspace could not be created with ``exclusive=True`` because it already exists.

    Attributes:
        space (str): The name of the lockspace.
    """


class SpaceBusy(_SpaceError):
    """The lockspace is in use and cannot be released, or it is being released and grants no new locks.

    Attributes:
        space (str): The name of the lockspace.
    """


class NotSupported(InvalidRequest):
    """The request uses parent locks or range locks, which are not supported, or it requires a newer daemon."""


class StaleFence(DLMError):
    """Storage refused a fencing token because a later holder has already written with a larger token.

    The program no longer holds the lock, even if it has not been notified yet. See :doc:`/docs/fencing`.

    Attributes:
        token (int): The fencing token that was refused.
        newest (int): The fencing token of the most recent writer.
    """

    def __init__(self, message: str = "", *, token: int = 0, newest: int = 0) -> None:
        super().__init__(message)
        self.token = token
        self.newest = newest


class ConfigError(DLMError, ValueError):
    """A URL, option or configuration value is invalid. The message says which."""
