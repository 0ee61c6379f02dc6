"""Frames on the Unix socket between a daemon and its clients: a 4-byte big-endian length, then msgpack."""

from __future__ import annotations

import struct
from typing import Any

import msgpack

from vsync.errors import ProtocolError
from vsync.helpers.cpython import from_c

MAX_IPC_FRAME = 2 << 20  #: bytes without the length; twice the largest message: listings are long
PROTOCOL_VERSION = 1
RECEIVE = 1 << 16  #: bytes that a client reads from its socket in one call

_HEAD = 4
_length_at = struct.Struct(">I").unpack_from
_LONG = 1 << 12  # bytes; fewer are copied more quickly than looked at through a view
#: Packers that no thread is using. Creating one allocates a large buffer, which costs more than packing a request.
_idle_packers: list[msgpack.Packer] = []


class FrameTooLong(ProtocolError):
    """A frame cannot be sent. The connection is not affected."""


def encode(frame: Any) -> bytes:
    """Return the bytes of one frame.

    Raises ``FrameTooLong``, and ``TypeError`` or ``ValueError`` if msgpack cannot express it.
    """
    try:
        packer = _idle_packers.pop()
    except IndexError as error:
        if not from_c(error):
            raise
        packer = msgpack.Packer()
    body: bytes = packer.pack(frame)
    if len(body) < _LONG:  # otherwise its buffer may have grown
        _idle_packers.append(packer)
    elif len(body) > MAX_IPC_FRAME:
        raise FrameTooLong(f"a frame of {len(body)} bytes; at most {MAX_IPC_FRAME} are allowed")
    return len(body).to_bytes(_HEAD, "big") + body


class Decoder:
    """Takes bytes as they come and returns whole frames, one at a time, so that a reader can limit its work."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._at = 0
        self._looked_at = 0  # where ``look_ahead`` continues, unless ``next`` has passed that
        self._dropped = 0
        self.has_bytes = False  #: something has arrived that ``next`` has not returned, perhaps part of a frame

    @property
    def size(self) -> int:
        """How many bytes it keeps."""
        return len(self._data)

    @property
    def received(self) -> int:
        """How many bytes it has got in all."""
        return self._dropped + len(self._data)

    def buffer(self) -> bytearray:
        """Return the unread bytes, for a reader that appends to them itself."""
        if self._at:  # no call follows, so no signal handler runs in between
            del self._data[: self._at]
            self._dropped += self._at
            self._looked_at -= self._at
            self._at = 0
        return self._data

    def feed(self, data: bytes) -> bool:
        """Append what was received, and return ``has_frame()``."""
        buffer = self.buffer()
        buffer += data
        self.has_bytes = bool(buffer)
        if len(buffer) < _HEAD:
            return False
        size: int = _length_at(buffer)[0]
        return len(buffer) - _HEAD >= size or size > MAX_IPC_FRAME

    def has_frame(self) -> bool:
        """True if ``next`` would return a frame or raise."""
        rest = len(self._data) - self._at - _HEAD
        if rest < 0:
            return False
        size: int = _length_at(self._data, self._at)[0]
        return rest >= size or size > MAX_IPC_FRAME

    def has_more_than(self, frames: int) -> bool:
        """True if something has come behind the next ``frames`` frames."""
        at = self._at
        for _ in range(frames):
            at += _HEAD + int.from_bytes(self._data[at : at + _HEAD], "big")
        return at < len(self._data)

    def look_ahead(self, beginning: bytes) -> list[bytearray]:
        """Return the whole frames that begin like this, once each and not decoded. ``next`` returns them too."""
        data, at, found = self._data, max(self._looked_at, self._at), []
        while (start := at + _HEAD) <= len(data) and (end := start + _length_at(data, at)[0]) <= len(data):
            if data.startswith(beginning, start, end):
                found.append(data[start:end])
            at = end
        self._looked_at = at
        return found

    def next(self, stays: bool = False) -> Any:
        """Return the next frame, ``None`` if there is none yet. Raises ``ProtocolError`` for bytes that are no
        frame. With ``stays``, it remains the next frame until ``skip``.
        """
        start = self._at + _HEAD
        if len(self._data) < start:
            return None
        (size,) = _length_at(self._data, self._at)
        if size > MAX_IPC_FRAME:
            raise _too_long(size)
        end = start + size
        if len(self._data) < end:
            return None
        if not stays:
            self._at, self.has_bytes = end, end < len(self._data)
        if size < _LONG:
            return decode(self._data[start:end])
        with memoryview(self._data) as data, data[start:end] as body:
            return decode(body)

    def skip(self) -> None:
        """Drop the frame that has stayed."""
        self._at += _HEAD + _length_at(self._data, self._at)[0]


def decode(body: bytes | bytearray | memoryview) -> list[Any]:
    """Return the frame for the bytes that follow a length. Raises ``ProtocolError``."""
    try:
        frame = msgpack.unpackb(body, strict_map_key=False)
    # msgpack raises whatever its parts raise: bad UTF-8, unhashable keys, too deep nesting, trailing bytes
    except (ValueError, TypeError, RecursionError, MemoryError, msgpack.UnpackException) as e:
        raise ProtocolError(f"bytes that are no msgpack: {e or type(e).__name__}") from e
    if not isinstance(frame, list):
        raise ProtocolError(f"a frame must be an array, not {type(frame).__name__}")
    return frame


def _too_long(size: int) -> ProtocolError:
    return ProtocolError(f"a frame of {size} bytes is announced; at most {MAX_IPC_FRAME} are allowed")
