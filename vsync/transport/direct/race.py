"""Decide whether a direct path is much slower than TCP. Pure: time is an argument, in µs.

A late answer alone proves nothing, because either host may have been busy. Nor does the link's smoothed round-trip
time, which may be many seconds old. So after a late answer, the next probe *races* a ping over TCP. A busy or
stalled host delays both, whereas a network that queues only UDP lets the ping win every time.
"""

from __future__ import annotations

LAG_US = 10_000  #: a probe loses if its answer arrives so long after the ping's reply ...
FACTOR = 3  #: ... and has taken so many times as long
#: A slow path has recovered below this lag. It is less than half of ``LAG_US``, because answers take TCP while both
#: directions are suspended, which alone halves the lag.
RECOVERED_LAG_US = 4_000
STREAK = 8  #: so many races change the verdict, unless one between them confirms it


def ping_number(probed_at: int) -> int:
    """Return the number of the ping that races the probe of this time."""
    return probed_at & 0xFFFFFFFF


class Races:
    """The races of one path."""

    def __init__(self) -> None:
        self.is_slow = False  #: the verdict
        self.streak = 0  #: races that have contradicted it
        self.wants_ping = False  #: a ping should follow the next probe
        self._pong: tuple[int | None, int] = None, 0  # the time of the probe, and that of its ping's reply

    def ponged(self, probed_at: int, now: int) -> None:
        """TCP has delivered the reply to the ping of this probe."""
        self._pong = probed_at, now

    def answered(self, probed_at: int, now: int) -> None:
        """Judge the race of this probe. It has won if no ping was answered before it."""
        raced, ponged_at = self._pong
        lag = now - ponged_at if raced == probed_at else 0
        if self.is_slow:
            self.streak = self.streak + 1 if lag < RECOVERED_LAG_US else 0
        elif lag < LAG_US:
            self.streak = 0
        elif now - probed_at >= FACTOR * (ponged_at - probed_at):
            self.streak += 1
        if self.streak >= STREAK:
            self.is_slow, self.streak = not self.is_slow, 0
        self.wants_ping = self.is_slow or now - probed_at >= LAG_US
