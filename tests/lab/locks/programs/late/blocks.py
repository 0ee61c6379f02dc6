"""Tasks whose work is a ``with`` block or a periodic job, and which an outage may interrupt.

UNFINISHED  Once any task has seen a lock invalid, its work fails, unless ``wait_valid`` has succeeded since: its
            release raises, each of its blocks raises without waiting, and its job is not recorded.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import NamedTuple

from dlm import errors
from dlm.client.aio.client import AsyncClient
from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.types.locks import Mode
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.late.holders import Outlasting
from tests.lab.locks.programs.names import LONG_JOB
from tests.lab.locks.programs.process import SECOND
from vsync.testing.evs_views import Violation


class _End(NamedTuple):
    """How things stood when the work returned."""

    beliefs: list[Belief]
    at: int
    rival: str
    was_valid: bool
    was_suspended: bool
    is_interrupted: bool


class Working(Outlasting):
    """The library has to decide whether its work counts as done."""

    #: Each is the end of the name of a method. Repetition makes one more likely.
    STYLES = ("block", "block", "block", "nested", "nested", "nested", "job", "job", "job")

    async def _do_block(self, client: AsyncClient) -> None:
        held = await self._take_any_kind(client)
        await self._run_block("block", held, held, lambda: self._work_in_block(held))

    async def _do_nested(self, client: AsyncClient) -> None:
        """Work in an inner block of a reentrant lock. The outer block catches its failure, and may wait."""
        lock, held = await self._take_reentrant(client)

        async def outer() -> _End:
            try:
                inner = await self._inner_block(lock)
                await self._run_block("inner block", inner, held, lambda: self._work_in_block(held))
            except errors.LockLost:
                self.program.saw(held, False)
                if self._happens(0.5):
                    await self._wait_valid(held, self._lease / SECOND)
            return self._end_of_work(held)

        await self._run_block("block", held, held, outer)

    async def _run_block(
        self,
        what: str,
        block: AbstractAsyncContextManager[object],
        held: AsyncHandle,
        work: Callable[[], Awaitable[_End]],
    ) -> None:
        end = None
        try:
            async with block:
                end = await work()
                self.release_began = end.at
        except errors.LockLost:
            assert end is not None
            if end.is_interrupted and (waited := self._clock.now - end.at):
                raise Violation("UNFINISHED", f"{self.program}: the {what} of {held!r} waits {waited} µs") from None
            self._check_failure(end, what)
            raise
        finally:
            self.release_began = None
        self._check_success(end, what)

    async def _do_job(self, client: AsyncClient) -> None:
        name = LONG_JOB + self._lock_name
        ends: list[_End] = []

        async def job(held: AsyncHeld) -> None:
            self.program.got(held)
            ends.append(await self._work_in_block(held))

        try:
            await client.once_per(name, 1, job, keep=self._keep(), clock=lambda: 1)
        except errors.LockLost:
            for end in ends:
                self._check_failure(end, "job")
                if end.is_interrupted:
                    await self._check_no_record(client, name)
            raise
        for end in ends:
            self._check_success(end, "job")

    async def _work_in_block(self, held: AsyncHandle) -> _End:
        for belief in self.program.beliefs_of(held):
            belief.looks.is_in_block = True
        if self._happens(0.35):
            self._start_health_endpoint(held)
        ways = [self._work_without_looking, self._stop_and_clean_up] * 3
        await self._rng.choice([*ways, self._poll_through_suspension, self._wait_out_suspension])(held)
        return self._end_of_work(held)

    def _end_of_work(self, held: AsyncHandle) -> _End:
        beliefs = self.program.beliefs_of(held)
        is_interrupted = any(belief.looks.is_interrupted for belief in beliefs)
        self._world.met["interrupted work has seen its lock return"] += is_interrupted and not any(
            belief.looks.was_invalid for belief in beliefs
        )
        rival, was_suspended = self._rival_of(held), held._loss_now() == "lease"
        return _End(beliefs, self._clock.now, rival, self._is_valid(held), was_suspended, is_interrupted)

    async def _stop_and_clean_up(self, held: AsyncHandle) -> None:
        """The clean-up may last beyond the return of the lock, and longer than a stored handle would stay."""
        if not await self._work(held):
            return
        if self._happens(0.5):
            with suppress(errors.LockLost):
                held.check()  # in a block, this gives nothing up
                raise Violation("CALL", f"{self.program}: check() accepts the invalid {held!r}")
        await self._dawdle_until_return(held)
        if self._happens(0.3):
            await self._linger(held)

    def _check_success(self, end: _End, what: str) -> None:
        work = f"{self.program}: the {what} of {self._lock_name!r}"
        if end.rival:
            raise Violation("UNBROKEN", f"{work} succeeds after {end.rival}")
        if end.is_interrupted:
            raise Violation("UNFINISHED", f"{work} succeeds, although its lock was seen invalid")
        self._world.met[f"{what} succeeds after a suspension"] += end.was_suspended

    def _check_failure(self, end: _End, what: str) -> None:
        if end.is_interrupted:
            self._world.met[f"interrupted {what} fails with a valid lock"] += end.was_valid
        elif end.was_valid:
            raise Violation("CALL", f"{self.program}: the {what} of {self._lock_name!r} fails for no reason")
        elif what != "job" and any(belief.looks.is_interrupted for belief in end.beliefs):
            self._world.met["another task looks while a block awaits its verdict"] += 1
        elif end.was_suspended:
            self._judges.suspensions.block_failed(end.beliefs, end.at)

    async def _check_no_record(self, client: AsyncClient, name: bytes) -> None:
        """No other task writes the value block of this name."""
        probe = await client.acquire(name, Mode.PR, 4 * self._lease / SECOND, keep=False, cache=False)
        probe._abandon()
        if probe.value:
            raise Violation("UNFINISHED", f"{self.program}: the interrupted job {name!r} is recorded")
        self._world.met["interrupted job has no record"] += 1
