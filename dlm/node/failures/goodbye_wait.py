"""Delays the recovery from the failures of a restored table while their nodes may return with a goodbye (M20).

No clock decides when the wait is over, because an absent member might then report a failure while the others still
withdraw it. A member whose time is up only says so in the commit token, and forms a new ring.
"""

from __future__ import annotations

from collections.abc import Sequence

from dlm.node.failures.node_fencing import STARTUP_US
from dlm.table.copies.saved_table import Wait, reported_wait, saved_summaries
from dlm.table.copies.schedule import Stage
from dlm.table.copies.surviving_state import decide_view
from dlm.table.copies.table_copy import Replica
from dlm.table.failures import Failure
from dlm.table.lockspace_options import RECOVERY
from vsync.types.views import View

KEEP_TIMES = 3  #: A cluster with a short keep time expects quick restarts, so it waits for at most so many of them.


class GoodbyeWait:
    """What one node knows of that wait."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._installed: Wait | None = None  #: of the last primary view
        self._entered: Wait | None = None  #: of the last primary view that the table has reached
        self._until = 0
        self._is_reforming = False
        replica.schedule.add(Stage.LOCKS, replica, "table.failures.all", self.next_deadline)  # see LockNode.retry

    def report(self, attempts: Sequence[View]) -> Wait | None:
        """Return the wait for the commit token, as if this node had also installed these pending views."""
        if primary := [view for view in attempts if view.primary]:
            return self._wait_in(primary[-1])
        wait = self._installed
        return None if wait is None else wait._replace(rest=max(self._until - self._replica.now, 0))

    def installed(self, view: View) -> None:
        """A regular view has come. Other members may reach it with their tables before this one does."""
        if view.primary:
            wait = self._installed = self._wait_in(view)
            self._until, self._is_reforming = self._replica.now + (0 if wait is None else wait.rest), False

    def entered(self, view: View) -> None:
        """The table has reached a primary view, and no longer has the failures that it withdraws."""
        self._entered = self._wait_in(view)

    def _wait_in(self, view: View) -> Wait | None:
        decision = decide_view(view)
        if decision.restored:
            saved = saved_summaries(view)[min(decision.restored)]
            rest = min(STARTUP_US, KEEP_TIMES * self._replica.host.config.timing.keep)
            return Wait(saved.ring, saved.applied + 1, tuple(sorted(view.nodes)), rest)
        wait = reported_wait(view, decision.continuing)
        if wait is None or not wait.rest:
            return None
        return wait._replace(returned=tuple(sorted({*wait.returned, *view.nodes})))

    def covers(self, failure: Failure) -> bool:
        """True if a goodbye may still withdraw this failure."""
        wait = self._entered
        return wait is not None and failure.position == wait.position and failure.node not in wait.returned

    def next_deadline(self) -> int | None:
        """Return when the wait must end, if it delays a recovery."""
        if self._entered is None or self._is_reforming:
            return None
        failures = filter(self.covers, self._replica.table.failures.all)
        return self._until if any(each.needs & RECOVERY and each.keys for each in failures) else None

    def run(self, now: int) -> None:
        """Form the ring that ends the wait. If one is being formed already, its view sets the time again."""
        if now >= self._until and self.next_deadline() is not None:
            self._is_reforming = True
            self._replica.host.reform("the wait for the nodes of the saved lock table is over")
