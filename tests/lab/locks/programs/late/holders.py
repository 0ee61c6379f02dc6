"""What the tasks that hold a lock through an outage have in common: the ways in which they watch it."""

from __future__ import annotations

from typing import Any

from dlm import errors
from dlm.client.aio.client import AsyncClient
from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.client.aio.lock import AsyncLock
from dlm.client.session.core import states
from dlm.types.locks import Mode
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.calls import PERMITS
from tests.lab.locks.programs.late.suspensions import FORGETTING_LEASES
from tests.lab.locks.programs.late.tasks import Once
from tests.lab.locks.programs.process import SECOND
from vsync.testing.evs_views import Violation

_MODES = (Mode.EX, Mode.EX, Mode.EX, Mode.PW, Mode.PR, Mode.PR, Mode.CR, Mode.NL)
_LAST_LEASES = 6  #: A task lingers for so long after the last outage, at most.


class Outlasting(Once):
    """Takes a name that only visitors want, and works until its lock is suspended."""

    is_done = False  #: The operator has no more outages for it.
    has_met_outage = False  #: Its first one is over, but the cluster may not have recovered yet.

    # -- taking it

    async def _take(self, client: AsyncClient, **args: Any) -> AsyncHeld:
        limit = 12 * self._lease / SECOND if self._happens(self._habits.limited / 3) else None
        mode = self._rng.choice(_MODES)
        with self._requesting():
            held = await client.acquire(self._lock_name, mode, keep=self._keep(), max_hold=limit, **args)
        self._got(held, limit, has_on_lost=bool(args))
        return held

    async def _take_any_kind(self, client: AsyncClient) -> AsyncHandle:
        """Return a single lock, a reentrant one that has had an inner block, a permit or a multi-lock."""
        if self._happens(0.15):
            lock, held = await self._take_reentrant(client)
            async with await self._inner_block(lock):
                return held
        if self._happens(0.6):
            return await self._take(client)
        if self._happens(0.5):
            semaphore = client.semaphore(b"long permits", PERMITS, keep=self._keep())
            permit = await semaphore.acquire(self._lease / SECOND)
            self.program.got(permit.held)
            return permit
        names = [(self._lock_name + suffix, self._rng.choice(_MODES)) for suffix in (b"", b"+")]
        group = await client.acquire_all(*names, keep=self._keep())
        for held in group:
            self._got(held)
        return group

    async def _take_reentrant(self, client: AsyncClient) -> tuple[AsyncLock, AsyncHeld]:
        lock = client.lock(self._lock_name, self._rng.choice(_MODES), reentrant=True, keep=self._keep())
        self._got(held := await lock.acquire())
        return lock, held

    def _keep(self) -> bool | None:
        return True if self._happens(0.2) else None

    # -- looking at it

    def _look(self, held: AsyncHandle) -> bool:
        """Return whether it is valid, by one of the looks that give nothing up."""
        looks = [lambda: held.valid, lambda: not held.lost, lambda: held.lost.reason is None]
        if held._loss_now() in (None, "lease"):
            looks.append(lambda: not held.suspended)
        return self._saw(held, self._rng.choice(looks)())

    def _saw(self, held: AsyncHandle, is_valid: bool, has_waited: bool = False) -> bool:
        if is_valid != self._is_valid(held):
            raise Violation("CALL", f"{self.program}: a look at {held!r} wrongly says that valid is {is_valid}")
        return self.program.saw(held, is_valid, has_waited)

    def _is_valid(self, held: AsyncHandle) -> bool:
        """This is no look: only the simulator knows it."""
        return all(would_be_valid(part) for part in held._parts)

    async def _wait_valid(self, held: AsyncHandle, timeout: float | None) -> bool:
        """Return False after the timeout, and if the lock is lost."""
        beliefs, is_valid = self.program.beliefs_of(held), False
        for belief in beliefs:
            belief.looks.waiters += 1
        try:
            is_valid = await held.wait_valid(timeout)
        except errors.LockLost:  # outside a block, this gives up the other parts, as ``check()`` does
            for belief in beliefs:
                belief.ends_with = [each for each in beliefs if not (each is belief or each.looks.is_in_block)]
        for belief in beliefs:
            belief.looks.waiters -= 1
        self._world.met[f"wait_valid() of {type(held).__name__} succeeds"] += is_valid
        return self._saw(held, is_valid, has_waited=True)

    def _start_health_endpoint(self, held: AsyncHandle) -> None:
        """Let a second task look at the handle. Some stop before the outage is over."""
        pause, stops = self._rng.randint(self._lease // 4, self._lease), self._happens(0.25)

        async def report() -> None:
            while not (held.released or (stops and self.has_met_outage)):
                self._look(held)
                await self.program.process.sleep(pause)

        self.program.process.spawn(report)

    # -- working under it

    def _has_work(self) -> bool:
        return not (self.is_done or self._world.over)

    async def _work(self, held: AsyncHandle) -> bool:
        """Return True as soon as the task has seen a suspension or a loss."""
        polls = self._happens(0.3)
        while self._has_work():
            if polls:
                await self.program.process.sleep(self._lease // 4)
            if not (self._look(held) if polls else self._saw(held, not await held.wait_lost(self._lease / SECOND))):
                return True
        return False

    async def _work_without_looking(self, held: AsyncHandle) -> None:
        """The work happens to end during or after a suspension."""
        while self._is_valid(held) and self._has_work():
            await self.program.process.sleep(self._lease // 4)
        if not self._is_valid(held):
            await self._dawdle()

    async def _stop_at_suspension(self, held: AsyncHandle) -> None:
        if await self._work(held):
            await self._dawdle()

    async def _poll_through_suspension(self, held: AsyncHandle) -> None:
        """Pause the work until a look finds the lock valid. Some look too seldom for a stored handle."""
        pause = int(self._rng.choice([0.1, 0.1, 0.5, 0.9, 1.8]) * states.FORGOTTEN_AFTER_US)
        while await self._work(held):
            while not self._look(held):
                if self._world.over or held._loss_now() != "lease":
                    return
                await self.program.process.sleep(pause)
            self._world.met["poller goes on"] += 1
            if self._happens(0.5):
                await self._wait_valid(held, 0)

    async def _wait_out_suspension(self, held: AsyncHandle) -> None:
        """Call ``wait_valid``, perhaps in another task, as ``asyncio.wait_for`` may do."""
        timeout = self._rng.randint(1, 4 * self._lease) / SECOND if self._happens(0.15) else None
        results: list[bool] = []

        async def wait() -> None:
            results.append(await self._wait_valid(held, timeout))

        while await self._work(held):
            if self._happens(0.3):
                self.program.process.spawn(wait)
            else:
                await wait()
            while not results:
                await self.program.process.sleep(self._lease // 4)
            if not results.pop() or self._happens(0.2):  # the rest of the work may need no look
                return

    async def _dawdle(self) -> None:
        """The program needs some time to react, which may be the whole outage."""
        is_slow = self._happens(0.6)
        await self.program.process.sleep(self._rng.randint(1, self._lease))
        while is_slow and not (self.has_met_outage or self._world.over):
            await self.program.process.sleep(self._lease // 16)

    async def _dawdle_until_return(self, held: AsyncHandle) -> None:
        """The same, but often just until the lock is valid again, which the program does not notice."""
        await self._dawdle()
        while held._loss_now() == "lease" and self._happens(0.93):
            await self.program.process.sleep(self._lease // 2)

    async def _linger(self, held: AsyncHandle) -> None:
        """Keep the handle without a look, until it is lost, or has been valid for longer than a forgotten one."""
        beliefs, rest = self.program.beliefs_of(held), _LAST_LEASES * self._lease
        span, began = states.FORGOTTEN_AFTER_US + (FORGETTING_LEASES + 0.5) * self._lease, self._clock.now
        while rest > 0 and (left := [each.looks for each in beliefs if each.loss in (None, "lease")]):
            if all(self._clock.now - max(each.valid_since or self._clock.now, began) > span for each in left):
                return
            await self.program.process.sleep(self._lease // 4)
            rest -= self._world.over * self._lease // 4
