"""Tasks that start the same periodic jobs.

ONCE  A job does not run in a period that has a confirmed run, unless the lock table has begun empty since then.
      The run of an at-most-once job counts as confirmed as soon as it begins.
"""

from __future__ import annotations

from dlm.client.aio.held import AsyncHeld
from tests.lab.locks.programs.calls import RandomCalls
from tests.lab.locks.programs.names import JOB, SPARE_JOB
from tests.lab.locks.programs.program import Program
from tests.lab.locks.table_watch import Entered
from vsync.testing.evs_views import Violation

PAUSES_PER_PERIOD = 20


class ConfirmedRuns:
    """The rule ONCE."""

    def __init__(self) -> None:
        self._latest = -1
        self._table_began = 0  #: the sequence number of that view, which is also the upper half of a fence

    def entered(self, seen: Entered) -> None:
        """Forget the runs when a table begins empty."""
        if seen.empty:
            self._latest, self._table_began = -1, seen.view.seq

    def confirmed(self, period: int, fence: int) -> None:
        """Note a run whose call has returned."""
        if fence >> 32 >= self._table_began:
            self._latest = max(self._latest, period)

    def begins(self, program: Program, period: int) -> None:
        """Raises ``Violation``."""
        if period <= self._latest:
            raise Violation("ONCE", f"{program} runs the job of period {period} after that of {self._latest}")


class Periodic(RandomCalls):
    """Starts a job several times in each period. Its clock counts periods, so a period is one second long."""

    slowness = 4

    def _period(self) -> int:
        return self._world.cluster.scheduler.now // (PAUSES_PER_PERIOD * self._habits.interval)

    async def _act(self) -> None:
        world, program, period = self._world, self.program, self._period()
        if self._happens(0.1):
            await self._make("reset_once()", program.client.reset_once(SPARE_JOB))
            return
        name, fences, rivals = SPARE_JOB if self._happens(0.2) else JOB, [], []
        looks: list[bool] = []
        at_most_once = period % 3 == 1
        timeout = 0 if period % 4 == 3 else None

        async def job(held: AsyncHeld) -> None:
            program.got(held)
            if name == JOB and world.cluster.options.quorum.excludes:
                world.runs.begins(program, period)
                fences.append(held.fence)
                if at_most_once:
                    world.runs.confirmed(period, held.fence)
            await program.process.sleep(self._moment())
            rivals.append(self._rival_of(held))
            if period % 2:
                looks.append(self._look(held))

        call = program.client.once_per(
            name, 1, job, timeout=timeout, keep=self._keep(), clock=self._period, at_most_once=at_most_once
        )
        has_run = await self._make("once_per()", call)
        if any(rivals):
            raise Violation("UNBROKEN", f"{program} has recorded a run of {name!r} after {rivals[0]}")
        if not all(looks):
            raise Violation("UNFINISHED", f"{program} has recorded a run of {name!r} that saw its lock invalid")
        world.met["periodic job ran" if has_run else "periodic job skipped"] += 1
        world.met["period skipped with a restored table"] += world.is_restored and not has_run
        for fence in fences:
            world.runs.confirmed(period, fence)
