"""Errors, sorted by cause: the caller, the bytes of a peer, the surroundings. All of them can be pickled."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

__all__ = [
    "Backpressure", "ConfigError", "Diverged", "ForkedProcess", "FrameError", "MessageTooLarge", "NotConnected",
    "NotMember", "NotSafe", "OutdatedMember", "ProtocolError", "RecordingError", "RequestFailed", "ResultLost",
    "SnapshotError", "StateDirectoryError", "StateLost", "TransportError", "VsyncError",
]  # fmt: skip

OLDEST_RELEASE = "0.7.0"  #: with which the nodes, libraries and commands of this one work


class VsyncError(Exception):
    """The base class of all exceptions that ``vsync`` defines."""


class ConfigError(VsyncError, ValueError):
    """A configuration file or value is invalid. The message names the key and the remedy."""


class StateDirectoryError(VsyncError, OSError):
    """The state directory cannot be used, because it is unwritable, corrupt, in use, or belongs to another node."""


class SnapshotError(VsyncError, OSError):
    """A snapshot file cannot be imported. The file is left unchanged.

    It is unreadable, belongs to another replicated state, or has a newer format.
    """


class TransportError(VsyncError, OSError):
    """A transport could not be set up, for example because its port is in use or its address is not allowed."""


class NotConnected(VsyncError, ConnectionError):
    """The daemon cannot be reached, or the session has closed. The message names the URL."""

    def __init__(self, *args: object, url: str | None = None) -> None:
        super().__init__(*args)
        self.url = url  #: The URL that the client tried, or ``None`` if it is not known.


class NoRemoteNode(NotConnected):
    """The client has a key, but no remote node has accepted a session."""


class ForkedProcess(NotConnected):
    """A child process used a connection that was opened before ``fork``. Open a new connection in the child."""


class NotMember(VsyncError):
    """The process is not a member of the group that it tried to use."""


class NotSafe(VsyncError):
    """A message sent with ``order="safe"`` was delivered locally after this node was partitioned.

    The other members may or may not have received the message.
    """


class StateLost(VsyncError):
    """Confirmed writes may be missing from a replicated state.

    A write that raises this exception may have been applied. To accept the loss and continue, call
    :meth:`vsync.Replica.resume`.
    """


class ResultLost(VsyncError):
    """The result of a write is unavailable.

    From a :class:`~vsync.Replica`, ``delete`` or ``compare_and_set``, it means that the write was applied, but its
    member was so far behind that it loaded a checkpoint instead of applying it.

    ``commit``, ``modify`` and guarded writes raise it for every unknown outcome, including a write that may still
    be applied later. If their time has ended, it is also a ``TimeoutError``.
    """


class ResultOverdue(ResultLost, TimeoutError):
    """A write has been sent, and has had no answer in time."""


class Diverged(VsyncError):
    """This copy of a replicated state differs from the others, because a write raised at only some members.

    The replica has stopped.
    """


class OutdatedMember(VsyncError):
    """A write requires a higher ``version`` than one of the members supports. Nothing was written.

    All calls of a replica raise it if the state already contains a write above that replica's own ``version``. The
    replica has then stopped.
    """


class MessageTooLarge(VsyncError, ValueError):
    """A message or a replicated write exceeds the size limit, which is 1 MiB for a message."""


class Backpressure(VsyncError):
    """The send queue is full. Try again after the ring has transmitted some of the queued messages."""


class RecordingError(VsyncError):
    """A file is not a flight recording, is corrupt, or cannot be written or replayed."""


class FrameError(VsyncError):
    """The bytes of a peer make no sense. They are dropped and counted; nothing else happens."""


class ProtocolError(VsyncError):
    """The bytes of a local client or daemon on the Unix socket make no sense. The connection is closed."""


class DaemonTooOld(ProtocolError):
    """The daemon's welcome shows that it is older than ``OLDEST_RELEASE``. Programs get ``NotConnected``."""

    remedy = f"upgrade all nodes to {OLDEST_RELEASE} first, and use the client of {OLDEST_RELEASE} until then"


class RequestFailed(VsyncError):
    """The daemon refused a request."""

    def __init__(self, code: str, message: str = "", more: Mapping[str, Any] | None = None) -> None:
        super().__init__(code, message, *([dict(more)] if more else []))
        self.code = code  #: A stable identifier of the reason, such as ``"denied"``, for programs to test.
        self.message = message  #: A human-readable explanation.
        self.more: dict[str, Any] = dict(more or {})  #: Any further details that the service reported.

    def __str__(self) -> str:
        return f"{self.message or self.code}"
