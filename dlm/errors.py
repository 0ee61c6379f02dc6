"""The exceptions of this package. They have attributes, so nobody has to parse texts, and can be pickled.

::

    DLMError
    ├── LockError
    │   ├── LockTimeout      also TimeoutError: not granted in time, or not free
    │   ├── LockLost         the lock was taken away, or may have been
    │   │   └── LockSuspended    … the lease has run out, but nobody has taken the lock yet
    │   ├── NotHeld          also RuntimeError: the handle was released before
    │   ├── LockBusy         also RuntimeError: another conversion of this lock is in progress
    │   ├── Deadlock         the request would have waited for ever
    │   ├── LockCancelled    the request was withdrawn
    │   └── ForkedProcess    also RuntimeError: the handle belongs to the parent process
    ├── NotConnected         also ConnectionError: there is no daemon
    │   ├── NoQuorum         the node is not in the primary component
    │   └── SessionLost      the daemon has restarted, and the caller still relies on a lock that is lost
    ├── PermissionDenied     also PermissionError: a lockspace of another user
    ├── SpaceExists          the lockspace exists already
    ├── SpaceBusy            the lockspace has locks, or is being released
    ├── InvalidRequest       also ValueError: a name, mode, flag or value that is not valid
    │   ├── NoSuchSpace      the lockspace does not exist, or is not open
    │   └── NotSupported     parents and ranges of locks
    ├── StaleFence           storage refused a fencing token: a later holder has written
    └── ConfigError          also ValueError
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dlm.types.deadlock import Waiting
    from dlm.types.locks import Holder

__all__ = [
    "ConfigError", "DLMError", "Deadlock", "ForkedProcess", "InvalidRequest", "LockBusy", "LockCancelled",
    "LockError", "LockLost", "LockSuspended", "LockTimeout", "NoQuorum", "NoSuchSpace", "NotConnected",
    "NotHeld", "NotSupported", "PermissionDenied", "SessionLost", "SpaceBusy", "SpaceExists", "StaleFence",
]  # fmt: skip


class DLMError(Exception):
    """The base of all exceptions of this package.

    ``str()`` is a sentence for people. ``rule`` is empty, or an id of docs/reference/exceptions.md.
    """

    rule = ""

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
    """The base of exceptions about one lock. ``name`` is its name in bytes, or empty."""

    def __init__(self, message: str = "", *, name: bytes = b"", rule: str = "") -> None:
        super().__init__(message)
        self.name = name
        self.rule = rule or self.rule


class LockTimeout(LockError, TimeoutError):
    """The lock was not granted within ``timeout`` seconds; 0: it was not free. The request is withdrawn.

    ``reason``: ``held`` (by others), ``no_quorum``, ``recovery`` (grants wait after a failure), ``no_daemon``.

    ``holders`` has up to three locks that were held on the name when the request was refused; the message names
    them, too. It is empty if the node did not report any, for example because it has no quorum or is overloaded,
    and for semaphores and barriers.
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

    ``reason``: ``no_quorum`` (the node left the primary component), ``evicted`` (the cluster continued without the
    node), ``daemon_gone``, ``leaving`` (the node leaves on purpose), ``session_closed`` (``Client.close`` while the
    lock was held), ``broken``; docs/locks.md has the others. ``fence`` is the fencing token of the lost lock.
    """

    def __init__(self, message: str = "", *, name: bytes = b"", fence: int = 0, reason: str = "broken") -> None:
        super().__init__(message, name=name)
        self.fence = fence
        self.reason = reason


class LockSuspended(LockLost):
    """The lease has run out. ``reason`` is ``lease``: the node has lost contact to the others, or does not run.

    Others may get the lock, so stop using what it protects. If nobody does it is valid again when the node is back.
    """


class NotHeld(LockError, RuntimeError):
    """The handle has been released, or its lock was never granted, or there is no such lock."""


class LockBusy(LockError, RuntimeError):
    """Another operation on this lock is in progress. A lock allows one at a time."""

    rule = "E10"


class Deadlock(LockError):
    """The request was refused, as it would have waited for ever.

    ``cycle`` has the requests that wait for each other, the refused one first. Each waits for a lock of the owner
    of the next one, the last for the first. It can be empty.
    """

    def __init__(self, message: str = "", *, name: bytes = b"", cycle: tuple[Waiting, ...] = ()) -> None:
        super().__init__(message, name=name)
        self.cycle = cycle


class LockCancelled(LockError):
    """The request was withdrawn before the lock was granted."""


class ForkedProcess(LockError, RuntimeError):
    """A child process used a lock handle or an embedded node of its parent."""


class NotConnected(DLMError, ConnectionError):
    """There is no connection to a daemon. ``url`` is the one that was tried, if it is known."""

    def __init__(self, message: str = "", *, url: str | None = None) -> None:
        super().__init__(message)
        self.url = url


class NoQuorum(NotConnected):
    """The node is not in the primary component, and the request was not to wait for that."""


class SessionLost(NotConnected):
    """The daemon has restarted, and the caller has not been told that it has lost the locks of ``handles``.

    It gets no new lock before it has left their ``with`` blocks, or has released or checked these handles.
    A lock whose handle the program has dropped is reported only once.
    """

    handles: tuple[Any, ...] = ()

    def __init__(self, message: str = "", *, handles: tuple[Any, ...] = ()) -> None:
        super().__init__(message)
        self.handles = handles

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), str(self)), {**self.__dict__, "handles": ()}  # they belong to this process


class InvalidRequest(DLMError, ValueError):
    """The request is not valid. ``code`` is a word for the reason that does not change between releases.

    ``rule`` is empty, or an id of docs/reference/exceptions.md.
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
    """This user has no permission, for the lockspace ``space`` or for the orphans of another user.

    Opening a lockspace needs permission to read and write. Only its owner and root can release it.
    """


class SpaceExists(_SpaceError):
    """The lockspace ``space`` exists already, and was to be created with ``exclusive=True``."""


class SpaceBusy(_SpaceError):
    """The lockspace ``space`` has locks and cannot be released, or is being released and grants no new locks."""


class NotSupported(InvalidRequest):
    """Locks have no parents and no ranges here; or the daemon is too old for the request."""


class StaleFence(DLMError):
    """Storage has refused a ``token``, as it is smaller than ``newest``, that of the last writer.

    So the program does not hold the lock any more, even if it does not know that yet. See docs/fencing.md.
    """

    def __init__(self, message: str = "", *, token: int = 0, newest: int = 0) -> None:
        super().__init__(message)
        self.token = token
        self.newest = newest


class ConfigError(DLMError, ValueError):
    """A URL, option or configuration value is not valid. The message names it."""
