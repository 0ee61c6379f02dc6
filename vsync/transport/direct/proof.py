"""Decide whether the direct path to one peer may be used. Pure: time is an argument, in µs.

The path is open while the peer has answered a recent probe and no answer is overdue. Probes accompany the traffic,
and the sender compares the time with ``open_until`` for each frame. A blocked path therefore closes without a
timer, and an idle node never wakes up for it.

A late answer costs no penalty, because the peer may only have been busy. Lost datagrams do: each answer reports
them, and a path that loses about 1 % is suspended. TCP then carries the frames and measures the loss.

A path that is much slower than TCP is suspended, too. Its probes continue until it recovers.
"""

from __future__ import annotations

from vsync.transport.link_monitor import NEVER

BUSY_PROBE_US = 200_000  #: between two probes of a path under load
SLOW_PROBE_US = 2_000_000  #: the same if it carries only tokens, and at most if it is closed
UNUSED_PROBE_US = 20_000_000  #: the same if it is open and unused; only the status depends on these probes
PROOF_US = 3_000_000  #: how long an answered probe keeps the path open
LOSS_COST = 100  #: so many datagrams must arrive to make up for a lost one
SUSPENSION_US = 5_000_000  #: for a lossy path; it doubles with each relapse
MAX_SUSPENSION_US = 80_000_000
RECOVERED = 1000  #: datagrams after a suspension, after which the next one is no relapse


class PathProof:
    """What this node knows about its datagrams to one peer."""

    def __init__(self) -> None:
        self.open_until = 0  #: frames may take the path before this time
        self.probe_at = 0  #: from this time on, a frame other than a token is accompanied by a probe
        self.token_probe_at = 0  #: the same for a token, which the ring itself repeats if it is lost
        self.races = Races()
        self._probed_at: int | None = None  # identifies the last probe
        self._answer_due = NEVER  # of the oldest probe without an answer
        self._interval = 0
        self._suspended_until = 0
        self._suspension = 0
        self._debt = 0  # ``LOSS_COST`` for each lost datagram, less one for each that has arrived
        self._since_suspension = RECOVERED  # datagrams

    def works(self, now: int) -> bool:
        """True if the last probe was answered, however long ago, or its answer can still arrive in time."""
        return self.open_until > 0 and now < self._answer_due

    def is_probe_due(self, now: int) -> bool:
        """True if the path should be probed even though no frame is being sent."""
        return now >= self.probe_at + (UNUSED_PROBE_US if self.works(now) else 0)

    def reset(self) -> None:
        """Close the path until a new probe is answered. A suspension remains in force."""
        self.open_until, self._probed_at, self._answer_due = 0, None, NEVER
        self.probe_at = self.token_probe_at = self._suspended_until

    def doubt(self) -> None:
        """A datagram may have been lost. Probe with the next frame, unless a probe is pending."""
        if self._answer_due == NEVER:
            self.probe_at = self.token_probe_at = self._suspended_until

    def probed(self, now: int, patience: int) -> None:
        """A probe is sent now, and its answer may take ``patience``. Unanswered probes become less frequent."""
        if self._answer_due == NEVER:
            self._answer_due = now + patience
            self._interval = max(BUSY_PROBE_US, patience)
        else:
            self._interval = min(2 * self._interval, SLOW_PROBE_US)
        self._probed_at = now
        self.probe_at, self.token_probe_at = now + self._interval, now + SLOW_PROBE_US
        self.open_until = min(self.open_until, self._answer_due)

    def ponged(self, number: int, now: int) -> None:
        """Take the reply to a ping over TCP. Only the ping that races the last probe counts."""
        if self._probed_at is not None and number == ping_number(self._probed_at):
            self.races.ponged(self._probed_at, now)

    def answered(self, probed_at: int, datagrams: int, lost: int, now: int) -> bool:
        """Take the answer to the probe of that time. Return true if the path is suspended because of its losses.

        ``datagrams`` were sent since the previous answer. In ``lost``, a series of lost datagrams counts as one, so
        a single outage does not make a path lossy.
        """
        if now < self._suspended_until:
            return False
        self._since_suspension += datagrams
        self._debt = max(0, self._debt + LOSS_COST * lost - datagrams)
        if self._debt > LOSS_COST:
            self._suspend(now)
            return True
        if probed_at == self._probed_at:
            races = self.races
            races.answered(probed_at, now)
            self._answer_due, self.open_until = NEVER, 0 if races.is_slow else probed_at + PROOF_US
            self.probe_at = min(self.probe_at, now + BUSY_PROBE_US)
            if races.streak:  # reach a verdict soon, even if the path carries only tokens
                self.token_probe_at = self.probe_at
            elif races.is_slow:
                self.probe_at = self.token_probe_at
        return False

    def _suspend(self, now: int) -> None:
        is_relapse = self._since_suspension < RECOVERED
        self._suspension = min(2 * self._suspension, MAX_SUSPENSION_US) if is_relapse else SUSPENSION_US
        self._suspended_until = now + self._suspension
        self._debt = self._since_suspension = 0
        self.reset()


# -- race ------------------------------------------------------------------------------------------------------
# Decide whether a direct path is much slower than TCP. Pure: time is an argument, in µs.
#
# A late answer alone proves nothing, because either host may have been busy. Nor does the link's smoothed
# round-trip time, which may be many seconds old. So after a late answer, the next probe *races* a ping over TCP. A
# busy or stalled host delays both, whereas a network that queues only UDP lets the ping win every time.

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
