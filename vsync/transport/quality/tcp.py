"""What libzmq does not offer for a TCP connection: quick retransmissions, and the count of them."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterator

from vsync.transport.address import Target

RETRANSMIT_US = 50_000  #: the least timeout, instead of 200 ms. A receiver may delay its acknowledgement by 40 ms
_THIN_LINEAR_TIMEOUTS = 16  # do not double the timeout while few packets are under way
_UNMEASURED = 0xFFFFFFFF
_RTO_MIN_US = 45  # since Linux 6.15
#: Of ``struct tcp_info``: timeouts in a row, segments sent again, data segments sent, those that came twice.
_INFO = struct.Struct("=2xB97xI52xI56xI")
#: Of the same: timeouts in a row, unanswered probes, the shortest round trip in µs.
_PROGRESS = struct.Struct("=2xBB144xI")


class TcpConnection:
    """A connection to ``target``. Its descriptor belongs to libzmq, which may close it at any time."""

    def __init__(self, descriptor: int, target: Target) -> None:
        self._descriptor, self._target = descriptor, target
        self._sent = self._lost = 0
        self.round_trip = 0  #: the shortest one in µs, as of the last call of ``is_stuck``
        for option, value in ((_THIN_LINEAR_TIMEOUTS, 1), (_RTO_MIN_US, RETRANSMIT_US)):
            with contextlib.suppress(OSError), self._borrowed() as sock:
                sock.setsockopt(socket.IPPROTO_TCP, option, value)

    def take_sample(self) -> tuple[int, int]:
        """Return how many packets were sent since the last sample, and how many of them were lost."""
        try:
            with self._borrowed() as sock:
                info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
            timeouts, repeated, sent, needless = _INFO.unpack(info)
        except (OSError, struct.error):
            return 0, 0
        if timeouts > 1:
            return 0, 0  # an outage counts when it is over
        sample = sent - self._sent & 0xFFFFFFFF, repeated - needless - self._lost
        self._sent, self._lost = sent, repeated - needless
        return sample

    def is_stuck(self) -> bool:
        """True if the peer's kernel has not acknowledged a packet in time, or the connection has ended."""
        try:
            with self._borrowed() as sock:
                info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _PROGRESS.size)
            timeouts, probes, round_trip = _PROGRESS.unpack(info)
        except OSError:
            return True
        except struct.error:  # the kernel does not tell
            return False
        self.round_trip = round_trip if round_trip != _UNMEASURED else 0
        return bool(timeouts or probes)

    @contextlib.contextmanager
    def _borrowed(self) -> Iterator[socket.socket]:
        """Raises ``OSError`` if the descriptor is that of something else by now."""
        host, port, *_ = self._target[1]
        # libzmq reaches IPv4 addresses from IPv6 sockets. The arguments change none of the descriptor's flags.
        sock = socket.socket(socket.AF_INET6, socket.SOCK_STREAM | socket.SOCK_NONBLOCK, 0, self._descriptor)
        try:
            peer = sock.getpeername()
            if not isinstance(peer, tuple) or peer[1] != port or not str(peer[0]).endswith(host):
                raise OSError("the connection has ended")
            yield sock
        finally:
            sock.detach()
