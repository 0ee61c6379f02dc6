"""Tasks that hold a lock through an outage, each in another way, and the rivals that come meanwhile."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from dlm import errors
from dlm.aio.client import AsyncClient
from dlm.aio.held import AsyncHandle, AsyncHeld
from dlm.session.handle import WRITERS
from dlm.testing.programs.beliefs import Belief, would_be_valid
from dlm.testing.programs.calls import EXPECTED, PERMITS, RandomCalls
from dlm.testing.programs.late.overdue import OverdueRule
from dlm.testing.programs.late.suspensions import SuspensionRules
from dlm.testing.programs.names import LONG_JOB
from dlm.testing.programs.process import SECOND
from dlm.testing.programs.program import Program
from dlm.testing.simulated_clients import join_name
from dlm.types.locks import Mode
from vsync.testing.violation import Violation

__all__ = ["STYLES", "VISITS", "Judges", "Outlasting", "Visitor"]

#: Each is the end of the name of a method of ``Outlasting``. Repetition makes one more likely.
STYLES = (
    "wait", "wait", "wait", "wait", "wait", "end_block", "end_block", "release", "job", "permit", "together",
    "check", "on_lost", "drop", "ask_again",
)  # fmt: skip
#: Each is the end of the name of a method of ``Visitor``.
VISITS = ("try", "try", "try", "wait", "wait", "look", "look", "break", "release_space")
_MODES = (Mode.EX, Mode.EX, Mode.EX, Mode.PW, Mode.PR, Mode.PR, Mode.CR, Mode.NL)


class Judges(NamedTuple):
    """The rules to which these tasks report."""

    suspensions: SuspensionRules
    overdue: OverdueRule


class _Once(RandomCalls):
    """Does one thing, the method ``_do_STYLE``. The run does not end before it has."""

    def __init__(self, program: Program, judges: Judges, style: str, space: str, name: bytes) -> None:
        super().__init__(program)
        self._judges, self._style, self._lock_space, self._lock_name = judges, style, space, name
        self._lease = program.world.cluster.options.timing.lease
        self._clock = program.process.scheduler

    async def run(self) -> None:
        """Act once."""
        self.call = f"{self._style}({self._lock_name!r})"
        try:
            await getattr(self, "_do_" + self._style)(await self._client(self._lock_space))
        except EXPECTED as error:
            self._world.met[type(error).__name__] += 1
        self.call = ""

    async def _make(self, what: str, call: Any) -> Any:
        return await call

    async def _write_and_release(self, held: AsyncHandle) -> None:
        if not isinstance(held, AsyncHeld) or held.mode not in WRITERS or self._happens(0.3):
            await self._make_release(held, wait=True)
            return
        writer = self._stamp(held)
        held.value = writer.value
        await self._make_release(held, wait=True)
        self._world.values.writes(writer)


class Outlasting(_Once):
    """Takes a name that only visitors want, and works until its lock is suspended."""

    is_done = False  #: The operator has no more outages for it.
    has_met_outage = False  #: Its first one is over, but the cluster may not have recovered yet.

    async def _take(self, client: AsyncClient, **args: Any) -> AsyncHeld:
        limit = 12 * self._lease / SECOND if self._happens(self._habits.limited / 3) else None
        mode = self._rng.choice(_MODES)
        held = await client.acquire(self._lock_name, mode, keep=self._keep(), max_hold=limit, **args)
        self._got(held, limit, has_on_lost=bool(args))
        return held

    def _keep(self) -> bool | None:
        return True if self._happens(0.2) else None

    def _belief(self, held: AsyncHandle) -> Belief:
        return next(belief for belief in self.program.beliefs if belief.held is held._parts[0])

    async def _work(self, held: AsyncHandle) -> bool:
        """Return True at a suspension or a loss, which ``valid`` must show immediately."""
        while not (self.is_done or self._world.over):
            if await held.wait_lost(self._lease / SECOND):
                if held.valid:
                    raise Violation("CALL", f"{self.program}: {held!r} is both suspended and valid")
                return True
        return False

    async def _work_without_looking(self, held: AsyncHeld) -> bool:
        """The work happens to end during or after a suspension. Return True if the lock is suspended by then."""
        while would_be_valid(held) and not (self.is_done or self._world.over):
            await self.program.process.sleep(self._lease // 4)
        if not would_be_valid(held):
            await self._dawdle()
        return held.loss_now() == "lease"

    async def _dawdle(self) -> None:
        """The program needs some time to react, which may be the whole outage."""
        is_slow = self._happens(0.6)
        await self.program.process.sleep(self._rng.randint(1, self._lease))
        while is_slow and not (self.has_met_outage or self._world.over):
            await self.program.process.sleep(self._lease // 16)

    # -- programs that want to go on

    async def _wait_out(self, held: AsyncHandle) -> None:
        with suppress(errors.LockLost):
            while await self._work(held):
                for part in held._parts:
                    await part._wait_valid()
        await self._write_and_release(held)

    async def _do_wait(self, client: AsyncClient) -> None:
        await self._wait_out(await self._take(client))

    async def _do_permit(self, client: AsyncClient) -> None:
        permit = await client.semaphore(b"long permits", PERMITS, keep=self._keep()).acquire(self._lease / SECOND)
        self.program.got(permit.held)
        await self._wait_out(permit)

    async def _do_together(self, client: AsyncClient) -> None:
        names = [(self._lock_name + suffix, self._rng.choice(_MODES)) for suffix in (b"", b"+")]
        group = await client.acquire_all(*names, keep=self._keep())
        for held in group:
            self._got(held)
        await self._wait_out(group)

    async def _do_release(self, client: AsyncClient) -> None:
        held = await self._take(client)
        if await self._work(held):
            await self._dawdle()
        await self._write_and_release(held)

    async def _do_end_block(self, client: AsyncClient) -> None:
        held, rival = await self._take(client), ""
        belief, began, was_suspended = self._belief(held), 0, False
        try:
            async with held:
                if self._happens(0.6):
                    was_suspended = await self._work_without_looking(held)
                elif await self._work(held):  # a block that has seen the suspension need not wait for the verdict
                    with suppress(errors.LockLost):
                        held.check()  # in a block, this gives nothing up
                    await self._dawdle()
                rival = self._rival_of(held)
                began = self.release_began = self._clock.now
        except errors.LockLost:
            if was_suspended:
                self._judges.suspensions.block_failed(belief, began)
            raise
        finally:
            self.release_began = None
        self._check_success(rival, "block", was_suspended)

    async def _do_job(self, client: AsyncClient) -> None:
        at_end: list[tuple[Belief, int, str, bool]] = []

        async def job(held: AsyncHeld) -> None:
            belief = self.program.got(held)
            was_suspended = await self._work_without_looking(held)
            at_end.append((belief, self._clock.now, self._rival_of(held), was_suspended))

        try:
            await client.once_per(LONG_JOB + self._lock_name, 1, job, keep=self._keep(), clock=lambda: 1)
        except errors.LockLost:
            for belief, began, _, was_suspended in at_end:
                if was_suspended:
                    self._judges.suspensions.block_failed(belief, began)
            raise
        for _, _, rival, was_suspended in at_end:
            self._check_success(rival, "job", was_suspended)

    def _check_success(self, rival: str, what: str, was_suspended: bool) -> None:
        if rival:
            raise Violation("UNBROKEN", f"{self.program}: the {what} of {self._lock_name!r} succeeds after {rival}")
        self._world.met[f"{what} succeeds after a suspension"] += was_suspended

    # -- programs that take a suspension for a loss

    async def _is_between_sessions(self, held: AsyncHeld) -> bool:
        """Work, and then look at the handle until its session has lost the lock."""
        belief = self._belief(held)
        while await self._work(held) and held.suspended:
            if belief.is_between_sessions():
                return True
            await self.program.process.sleep(self._lease // 16)
        return False

    async def _forget(self, held: AsyncHeld) -> None:
        """Do not release the handle before the run ends."""
        while not self._world.over:
            await self.program.process.sleep(self._lease)
        held.abandon()

    async def _do_check(self, client: AsyncClient) -> None:
        held = await self._take(client)
        if await self._is_between_sessions(held):
            self._judges.suspensions.forsake(self._belief(held))
            with suppress(errors.LockLost):
                held.check()
                raise Violation("CALL", f"{self.program}: check() accepts the suspended {held!r}")
            await self._forget(held)
        held.abandon()

    async def _do_on_lost(self, client: AsyncClient) -> None:
        calls: list[str] = []
        held = await self._take(client, on_lost=lambda _, reason: calls.append(reason))
        belief = self._belief(held)
        if await self._work(held):
            await self.program.process.sleep(self._lease // 16)
            if calls:
                self._judges.suspensions.forsake(belief)
                await self._forget(held)
        held.abandon()

    async def _do_drop(self, client: AsyncClient) -> None:
        held = await self._take(client)
        if await self._is_between_sessions(held):
            self._judges.suspensions.forsake(belief := self._belief(held))
            belief.drop_handle()
            self._world.met["suspended handle dropped"] += 1
        else:
            held.abandon()

    async def _do_ask_again(self, client: AsyncClient) -> None:
        held = await self._take(client)
        belief = self._belief(held)
        try:
            if await self._is_between_sessions(held):
                await self._dawdle()
                second = await client.acquire(self._lock_name)
                self._world.met["suspended lock requested again"] += 1
                self._got(second)
                await self._write_and_release(second)
        except errors.Deadlock:
            raise Violation("FORSAKEN", f"{belief} blocks the next request of its own task") from None
        finally:
            held.abandon()


class Visitor(_Once):
    """Comes for the name of a holder that is away. It releases what it gets."""

    def _mode(self) -> Mode:
        return self._rng.choice([Mode.EX, Mode.EX, Mode.PR, Mode.PR, Mode.CR, Mode.NL])

    async def _take(self, client: AsyncClient, timeout: float) -> None:
        held = await client.acquire(self._lock_name, self._mode(), timeout, keep=False, cache=False)
        self._got(held)
        if self._lock_name.startswith(LONG_JOB):
            await self._make_release(held, wait=True)
        else:
            await self._write_and_release(held)

    async def _do_try(self, client: AsyncClient) -> None:
        await self._take(client, 0)

    async def _do_wait(self, client: AsyncClient) -> None:
        await self._take(client, self._rng.randint(1, 10 * self._lease) / SECOND)

    async def _do_look(self, client: AsyncClient) -> None:
        name, rule = join_name(self._lock_space, self._lock_name), self._judges.overdue
        before = rule.parkings(name)
        holders = await client.holders(self._lock_name)
        rule.listed(name, before, [holder.fence for holder in holders or () if holder.parked])

    async def _do_break(self, client: AsyncClient) -> None:
        name, rule = join_name(self._lock_space, self._lock_name), self._judges.overdue
        before = rule.parkings(name)
        await self._break_name(client, self._lock_name)
        rule.broken(name, before, self.program.home.id)

    async def _do_release_space(self, client: AsyncClient) -> None:
        if self._lock_space != "default":
            await client.close()
            await self.program.client.release_space(self._lock_space, force=self._rng.choice([0, 2]))
