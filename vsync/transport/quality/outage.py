"""Notice the end of a network outage sooner than TCP does.

TCP doubles the pause between its retransmissions, and repeats a lost SYN after a second. So after an outage the
connections resume late and one by one, and the first majority would go on without the other nodes. While a
connection is stuck, a node therefore makes short attempts to connect to the same port. If several fail and then one
succeeds, the network is back, and a new connection is quicker than the old one.

These attempts end after a few seconds. A longer outage is over when the peer is heard again, and a single attempt
then shows whether the path to it works too. That attempt has a socket of its own, because libzmq does not tell
whether its own attempt is waiting to repeat a lost SYN, or merely has a long way to go.
"""

from __future__ import annotations

import contextlib
import socket

from vsync.transport.address import Target
from vsync.transport.link_monitor import NEVER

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
