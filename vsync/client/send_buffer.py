"""Messages of a group member on their way to its node: many of them in one request, and one request at a time.

A message is sent at once if no request is under way. Messages that are sent meanwhile go together in the next
request. So a single message does not wait, and a busy sender costs the node little for each message.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgpack

from vsync.errors import Backpressure, MessageTooLarge, NotConnected, NotMember, RequestFailed, VsyncError
from vsync.ipc.channel import OnReply
from vsync.types import MAX_MESSAGE

__all__ = ["KINDS", "SendBuffer"]

BATCH = 48_000  #: bytes of messages in one request: less than a packet, unless one alone is larger
MOST = 4096  #: messages in one request
HEAD = 40  #: the most that is added to a message alone in its batch
ROOM = 1 << 20  #: bytes that may wait

KINDS: dict[str, type[VsyncError]] = {
    "too_large": MessageTooLarge, "backpressure": Backpressure, "not_member": NotMember,
}  # fmt: skip


@dataclass(slots=True)
class _Batch:
    """Messages of one order that go together, and how many bytes they have."""

    messages: list[bytes]
    size: int
    order: str


class SendBuffer:
    """What one member sends, in order. Thread-safe."""

    def __init__(self, transmit: Callable[[bytes, str, OnReply], None], head: int = 0) -> None:
        """``transmit`` sends a request with a batch (msgpack, a list of bytes) and its order; ``head``: bytes that
        are added to it.
        """
        self._limit = MAX_MESSAGE - HEAD - head
        self._transmit = transmit
        # A plain lock: an interrupt of ``with`` cannot leave it locked, as it can with that of a Condition, and the
        # node's thread would wait for it for ever.
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._waiting: deque[_Batch] = deque()
        self._size = 0  #: bytes that wait
        self._under_way = False
        self._failed: Exception | None = None

    def add(self, data: bytes, order: str, timeout: float | None) -> None:
        """Send a message when its turn comes. Waits for room.

        Raises ``MessageTooLarge``, ``Backpressure`` if there is no room within ``timeout`` seconds, and the error
        of an earlier message that was not accepted (``NotMember``, ``NotConnected``).
        """
        if len(data) > self._limit:
            raise MessageTooLarge(f"message of {len(data)} bytes; with its head the limit is {MAX_MESSAGE}")
        with self._lock:
            if self._size >= ROOM:
                self._wait_room(timeout)
            if self._failed is not None:
                self._raise_failure()
            self._put(data, order)
            if self._under_way:
                return
            self._under_way = True
            batch = self._take()
        self._send(batch)

    def flush(self, timeout: float | None = None) -> None:
        """Return when all messages have been accepted. Raises as ``add``."""
        limit = None if timeout is None else time.monotonic() + timeout
        with self._lock:
            while self._under_way and self._failed is None:
                if not self._changed.wait(None if limit is None else max(0.0, limit - time.monotonic())):
                    raise TimeoutError("the node has not accepted what was sent before")
            self._raise_failure()

    def end(self, error: Exception) -> None:
        """Send nothing any more. From now on ``add`` raises this error."""
        with self._lock:
            self._failed = self._failed or error
            self._waiting.clear()
            self._size = 0
            self._changed.notify_all()

    def _wait_room(self, timeout: float | None) -> None:
        if not self._changed.wait_for(lambda: self._size < ROOM or self._failed is not None, timeout):
            waiting = sum(len(batch.messages) for batch in self._waiting)
            raise Backpressure(f"{waiting} messages wait for the node")

    def _raise_failure(self) -> None:
        if self._failed is not None:
            raise type(self._failed)(str(self._failed))

    def _put(self, data: bytes, order: str) -> None:
        """Append a message: to the last batch, if it fits."""
        size = len(data)
        self._size += size
        if self._waiting:
            last = self._waiting[-1]
            if last.order == order and last.size + size <= BATCH and len(last.messages) < MOST:
                last.messages.append(data)
                last.size += size
                return
        self._waiting.append(_Batch([data], size, order))

    def _take(self) -> _Batch:
        """Return the next batch."""
        batch = self._waiting.popleft()
        full = self._size >= ROOM
        self._size -= batch.size
        if full:
            self._changed.notify_all()
        return batch

    def _send(self, batch: _Batch) -> None:
        try:
            self._transmit(msgpack.packb(batch.messages), batch.order, self._accepted)
        except NotConnected as error:
            self.end(error)

    def _accepted(self, _: object, error: Exception | None) -> None:
        if error is not None:
            kind = KINDS.get(error.code) if isinstance(error, RequestFailed) else None
            self.end(kind(error.message) if kind and isinstance(error, RequestFailed) else NotConnected(str(error)))
            return
        with self._lock:
            if not self._waiting:
                self._under_way = False
                self._changed.notify_all()
                return
            batch = self._take()
        self._send(batch)
