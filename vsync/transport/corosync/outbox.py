"""Messages on their way to corosync. Pure: time is an argument, in µs.

libcpg spins without end if its daemon has too many unread messages. Each message comes back to its sender, so the
outbox counts those that have not, and stops early. Corosync may lose one; the next that comes back stands for it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

WINDOW, WINDOW_BYTES = 64, 512 << 10  #: given to corosync, and not back yet
WAITING, WAITING_BYTES = 256, 8 << 20
STALE_US = 1_000_000  #: the ring has repeated an older frame, or does not need it any more


class Outbox:
    """No two messages are equal."""

    def __init__(self) -> None:
        self.dropped = 0
        self.under_way: deque[bytes] = deque()
        self.waiting: deque[tuple[int, bytes]] = deque()
        self.expected_since: int | None = None  #: since when a message should come back, and none has
        self._under_way_bytes = self._waiting_bytes = 0

    @property
    def ready(self) -> bool:
        """True if a message waits and may be sent."""
        return bool(self.waiting) and len(self.under_way) < WINDOW and self._under_way_bytes < WINDOW_BYTES

    def add(self, message: bytes, now: int) -> None:
        """The oldest messages make room for it."""
        if self.expected_since is None:
            self.expected_since = now
        self.waiting.append((now, message))
        self._waiting_bytes += len(message)
        while len(self.waiting) > WAITING or self._waiting_bytes > WAITING_BYTES:
            self._drop()

    def flush(self, send: Callable[[bytes], bool], now: int) -> None:
        """Send until the window is full or ``send`` returns false."""
        while len(self.waiting) > 1 and now - self.waiting[0][0] > STALE_US:  # the last one is still expected back
            self._drop()
        while self.ready and send(self.waiting[0][1]):
            self.under_way.append(self._take())
            self._under_way_bytes += len(self.under_way[-1])

    def came_back(self, message: bytes, now: int) -> None:
        """Corosync has delivered a message from this host. It may be of another process or connection."""
        if message in self.under_way:
            for _ in range(self.under_way.index(message) + 1):
                self._under_way_bytes -= len(self.under_way.popleft())
            self.expected_since = now if self.under_way or self.waiting else None

    def _take(self) -> bytes:
        _, message = self.waiting.popleft()
        self._waiting_bytes -= len(message)
        return message

    def _drop(self) -> None:
        self._take()
        self.dropped += 1
