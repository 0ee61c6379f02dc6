"""Errors, sorted by cause: the caller, the bytes of a peer, the surroundings. All of them can be pickled."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

__all__ = [
    "Backpressure", "ConfigError", "Diverged", "ForkedProcess", "FrameError", "MessageTooLarge", "NotConnected",
    "NotMember", "NotSafe", "OutdatedMember", "ProtocolError", "RecordingError", "RequestFailed", "ResultLost",
    "StateDirectoryError", "StateLost", "TransferFailed", "TransportError", "VsyncError",
]  # fmt: skip


class VsyncError(Exception):
    """Root of everything this package raises on purpose."""


class ConfigError(VsyncError, ValueError):
    """A configuration file or value is wrong; the message names the key and the remedy."""


class StateDirectoryError(VsyncError, OSError):
    """The state directory cannot be used (unwritable, torn, another node's, in use)."""


class TransportError(VsyncError, OSError):
    """A transport could not be set up (port in use, address not allowed)."""


class NotConnected(VsyncError, ConnectionError):
    """There is no daemon at the other end. The message names the URL."""


class ForkedProcess(NotConnected):
    """A connection made before ``fork`` is used in the child: connect again there."""


class NotMember(VsyncError):
    """The process is not a member of the group it wants to use."""


class NotSafe(VsyncError):
    """A SAFE message was delivered here after this node was cut off. The other members may or may not have it."""


class StateLost(VsyncError):
    """Confirmed writes of a replicated state may be missing. A write that raises it may have been done."""


class ResultLost(VsyncError):
    """A write was done while this member was cut off, but what it returned has not come along with the state."""


class Diverged(VsyncError):
    """A write raised at some members only, so this copy differs from the others. The replica has ended."""


class OutdatedMember(VsyncError):
    """A write needs a higher ``version`` than one of the members has. Nothing was written."""


class TransferFailed(VsyncError):
    """This member cannot get the state, because ``save`` raises at every member that has it. It keeps trying."""


class MessageTooLarge(VsyncError, ValueError):
    """A message exceeds ``MAX_MESSAGE`` bytes."""


class Backpressure(VsyncError):
    """The send queue is full; try again when the ring has carried some of it."""


class RecordingError(VsyncError):
    """A file is not a recording of the flight recorder, is damaged, or cannot be written or replayed."""


class FrameError(VsyncError):
    """The bytes of a peer make no sense. They are dropped and counted; nothing else happens."""


class ProtocolError(VsyncError):
    """The bytes of a local client or daemon on the Unix socket make no sense. The connection is closed."""


class RequestFailed(VsyncError):
    """The daemon refused a request.

    ``code`` is a stable word for programs, the text is for people; ``more`` has what else the service reported.
    """

    def __init__(self, code: str, message: str = "", more: Mapping[str, Any] | None = None) -> None:
        super().__init__(code, message, *([dict(more)] if more else []))
        self.code = code
        self.message = message
        self.more: dict[str, Any] = dict(more or {})

    def __str__(self) -> str:
        return f"{self.message or self.code}"
