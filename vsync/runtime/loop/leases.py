"""When the lease of a session is published.

Each page costs a system call, so a deadline is published in steps. A page may show an earlier deadline than the
service has, but a new generation or a shorter lease is published at once.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping

from vsync.ipc.sessions import Session
from vsync.types.timing import Timing

PASS_US = 10_000  #: leases that differ between sessions are all looked at this often
STEP_US = 50_000  #: a deadline that moves by less is not published
STEPS_PER_LEASE = 40  #: a short lease has shorter steps, or they would use up the time for excluding a sick host
STEP_PER_SESSION_US = 100  #: with very many sessions the steps are longer for those that get no reply


class Leases:
    """Publishes the leases of one service. ``common``: all sessions have the same one, but those in ``own``."""

    def __init__(
        self,
        lease: Callable[[int], tuple[int, int]],
        common: bool,
        timing: Callable[[], Timing],
        own: Container[int] = (),
    ) -> None:
        self.published: dict[int, tuple[int, int]] = {}  #: by session
        self._lease = lease
        self._common = common
        self._timing = timing
        self._own = own
        self._last_pass = 0
        self._step = 0
        self._seen = 0, 0  #: the common lease in the last turn
        self._renewed = 0  #: the deadline that all sessions have

    def publish(self, sessions: Mapping[int, Session], told: Mapping[int, Session], news: bool, now: int) -> None:
        """Called in each turn. ``told``: those that get a frame now. ``news``: any lease may have changed."""
        step, common = STEP_US, None
        if self._common:
            common = self._lease(0)
            if common != self._seen and self._concerns_all(common, len(sessions)):
                told, step, self._renewed = sessions, 1, common[1]
            self._seen = common
        elif news or now - self._last_pass >= PASS_US:
            told, self._last_pass = sessions, now
        for number, session in told.items():
            generation, deadline = lease = common if common and number not in self._own else self._lease(number)
            before = self.published.get(number, (0, 0))
            if generation != before[0] or not 0 <= deadline - before[1] < step:
                self.published[number] = lease
                session.lease(generation, deadline)

    def _concerns_all(self, lease: tuple[int, int], sessions: int) -> bool:
        generation, deadline = lease
        if generation != self._seen[0] or deadline < self._seen[1]:
            return True
        if deadline - self._renewed < self._step:
            return False
        timing = self._timing()
        self._step = min(STEP_US, timing.lease // STEPS_PER_LEASE)
        spare = timing.lease - timing.least_lease  # what a lease has beyond the time of a view change
        return deadline - self._renewed >= max(self._step, min(sessions * STEP_PER_SESSION_US, spare // 3))
