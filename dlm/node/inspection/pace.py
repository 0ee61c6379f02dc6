"""Limits the share of a node's time that questions take.

Counted work says nothing about a daemon with a tenth of a CPU, so this is measured. The node asks for another input
immediately after it has worked on questions. The time of that input shows how long the work has taken, including
the encoding of replies and any wait for the CPU. A rest follows, so questions take at most two thirds
of the time, and a quarter of it while turns are slow.
"""

from __future__ import annotations

from dlm.table.copies.schedule import Schedule, Stage

TURN = 256  #: names and locks after which a turn begins no further step, as its time is known only afterwards
CREDIT_US = 30_000  #: of rest that may be owed, so that one page on an idle node is made without a pause
#: No turn needs this much CPU time. The daemon has used up its CPU quota, or is busy with locks.
SLOW_US = 40_000
SLOW_RESTS = 3  #: the rest after a slow turn, in multiples of its duration
LONGEST_REST_US = 500_000  #: a turn may have included a pause of the process, and other nodes wait for answers


class Pace:
    """Decides when a node may work on questions, for its own clients and for other nodes together."""

    def __init__(self, schedule: Schedule) -> None:
        self.began = 0  #: the time of the turn whose work has not been measured yet, or 0
        self.rest_until = 0
        self._spent = 0
        schedule.add(Stage.LAST, self, "began", lambda: self.began, self.measure)

    def allows(self, now: int) -> bool:
        """True if another step may begin."""
        return self._spent < TURN and now >= self.rest_until

    def spend(self, now: int, cost: int) -> None:
        """Count work of the turn that began at ``now``."""
        self.began = self.began or now
        self._spent += cost

    def measure(self, now: int) -> None:
        """Begin a new turn, and add the rest that the previous one requires."""
        if self.began:
            took = now - self.began
            rest = took // 2 if took < SLOW_US else SLOW_RESTS * took
            until = max(self.rest_until, self.began - CREDIT_US) + took + rest
            self.rest_until = min(until, now + LONGEST_REST_US)
            self.began = self._spent = 0
