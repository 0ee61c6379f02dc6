"""Read from a UDP socket that a poll has found readable, with as few system calls as possible.

Usually a single datagram waits, and a second read would only fail. If more wait, the next poll reports the socket
again. Under heavy load, however, a whole turn of the loop for each datagram is too slow. So every few turns the
reader continues until the socket is empty, and it keeps doing that for as long as it finds several datagrams.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

SINGLE_READS = 16  #: turns with one read, between two turns that look for a backlog
_T = TypeVar("_T")


class DatagramReader(Generic[_T]):
    """The reading side of one socket that never blocks.

    ``receive`` is the socket's ``recv``, or its slower ``recvfrom``. A datagram is cut off after ``max_bytes``.
    """

    __slots__ = ("_max_bytes", "_receive", "_single_reads", "error")

    def __init__(self, receive: Callable[[int], _T], max_bytes: int) -> None:
        #: The kernel's report about a datagram that was sent. The caller clears it.
        self.error: OSError | None = None
        self._receive, self._max_bytes = receive, max_bytes
        self._single_reads = 0

    def read(self, limit: int, until_empty: bool = False) -> list[_T]:
        """Return at most ``limit`` datagrams."""
        datagrams = []
        try:
            datagrams.append(self._receive(self._max_bytes))
            if self._single_reads and not until_empty:
                self._single_reads -= 1
                return datagrams
            while len(datagrams) < limit:
                datagrams.append(self._receive(self._max_bytes))
        except BlockingIOError:
            pass
        except OSError as e:
            self.error = e
        self._single_reads = 0 if len(datagrams) > 2 else SINGLE_READS
        return datagrams
