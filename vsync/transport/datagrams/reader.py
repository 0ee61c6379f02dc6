"""Read from a UDP socket that a poll has found readable, with as few system calls as possible.

Usually a single datagram waits, and a second read would only fail. If more wait, the next poll reports the socket
again. Under heavy load, however, a whole turn of the loop for each datagram is too slow. So every few turns the
reader continues until the socket is empty, and it keeps doing that for as long as it finds several datagrams.
"""

from __future__ import annotations

import socket
from typing import Any

__all__ = ["DatagramReader"]

SINGLE_READS = 16  #: turns with one read, between two turns that look for a backlog
_BUFFER_BYTES = 1 << 16


class DatagramReader:
    """The reading side of one socket that never blocks."""

    __slots__ = ("_receive", "_single_reads", "error")

    def __init__(self, sock: socket.socket) -> None:
        self.error: OSError | None = (
            None  #: the kernel's report about a datagram that was sent; the caller clears it
        )
        self._receive = sock.recvfrom
        self._single_reads = 0

    def read(self, limit: int, until_empty: bool = False) -> list[tuple[bytes, Any]]:
        """Return at most ``limit`` datagrams, each with its source."""
        datagrams = []
        try:
            datagrams.append(self._receive(_BUFFER_BYTES))
            if self._single_reads and not until_empty:
                self._single_reads -= 1
                return datagrams
            while len(datagrams) < limit:
                datagrams.append(self._receive(_BUFFER_BYTES))
        except BlockingIOError:
            pass
        except OSError as e:
            self.error = e
        self._single_reads = 0 if len(datagrams) > 2 else SINGLE_READS
        return datagrams
