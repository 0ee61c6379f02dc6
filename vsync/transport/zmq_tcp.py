"""What libzmq does not offer for a TCP connection: quick retransmissions, their count, and the end of an outage."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterator

from vsync.transport.address import Target
from vsync.transport.link_monitor import NEVER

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


# -- outage ----------------------------------------------------------------------------------------------------
# Notice the end of a network outage sooner than TCP does.
#
# TCP doubles the pause between its retransmissions, and repeats a lost SYN after a second. So after an outage the
# connections resume late and one by one, and the first majority would go on without the other nodes. While a
# connection is stuck, a node therefore makes short attempts to connect to the same port. If several fail and then
# one succeeds, the network is back, and a new connection is quicker than the old one.
#
# These attempts end after a few seconds. A longer outage is over when the peer is heard again, and a single attempt
# then shows whether the path to it works too. That attempt has a socket of its own, because libzmq does not tell
# whether its own attempt is waiting to repeat a lost SYN, or merely has a long way to go.

ATTEMPT_US = 20_000  #: an attempt may take this long, plus two round trips
FAILURES = 5  #: attempts in a row that show an outage; a lossy or narrow path keeps its connection
LONGEST_US = 5_000_000  #: after this time the peer is left to the reconnects of libzmq
SINGLE_US = 500_000  #: a single attempt may take this long, which is enough for a slow link
REST_US = 250_000  #: between two series of attempts


class OutageWatch:
    """The attempts to reach one ``target``."""

    def __init__(self, target: Target) -> None:
        self.deadline = NEVER  #: when ``has_ended`` should be called
        self._target = target
        self._attempt: socket.socket | None = None
        self._interval = self._failures = self._ends_at = self._rests_until = 0
        self._is_single = False

    def may_start(self, now: int) -> bool:
        """True unless attempts are being made, or were made a moment ago."""
        return self.deadline == NEVER and now >= self._rests_until

    def start(self, round_trip: int, now: int) -> None:
        """Make the first attempt."""
        self._interval, self._failures, self._ends_at = ATTEMPT_US + 2 * round_trip, 0, now + LONGEST_US
        self._is_single = False
        self._connect(now)

    def try_once(self, now: int) -> None:
        """Make a single attempt, because the outage is known and seems to be over."""
        self._interval, self._failures, self._ends_at = ATTEMPT_US, FAILURES, now + SINGLE_US
        self._is_single = True
        self._connect(now)

    def has_ended(self, now: int) -> bool:
        """Judge the last attempt, and make another one if it has failed. True if an outage has just ended."""
        succeeded = self._is_connected()
        if self._is_single and not succeeded and now < self._ends_at:
            self.deadline = now + self._interval
            return False
        self.stop()
        if succeeded or now >= self._ends_at:
            self._rests_until = now + REST_US
        else:
            self._failures += 1
            self._connect(now)
        return succeeded and self._failures >= FAILURES

    def stop(self) -> None:
        """Make no more attempts."""
        if self._attempt is not None:
            self._attempt.close()
        self._attempt, self.deadline = None, NEVER

    def _connect(self, now: int) -> None:
        self.deadline = now + self._interval
        family, address = self._target
        with contextlib.suppress(OSError):  # no descriptor is free
            self._attempt = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
            self._attempt.connect_ex(address)

    def _is_connected(self) -> bool:
        try:
            return self._attempt is not None and bool(self._attempt.getpeername())
        except OSError:
            return False
