"""Tasks that store their handle outside any block. They go on after a suspension, or take it for a loss."""

from __future__ import annotations

from contextlib import suppress

from dlm import errors
from dlm.client.aio.client import AsyncClient
from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.types.locks import Mode
from tests.lab.locks.programs.calls import EXPECTED
from tests.lab.locks.programs.late.holders import Outlasting
from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.programs.program import Program
from vsync.testing.evs_views import Violation


class Storing(Outlasting):
    """The library has to decide whether it still wants its lock."""

    #: Each is the end of the name of a method. Repetition makes one more likely.
    STYLES = (
        "wait", "wait", "wait", "wait", "poll", "poll", "not_look", "release", "forget", "forget", "check",
        "on_lost", "drop", "drop", "ask_again", "ask_elsewhere", "ask_elsewhere", "take_again", "take_again",
    )  # fmt: skip

    # -- programs that want to go on

    async def _finish(self, held: AsyncHandle) -> None:
        if self._happens(0.2):
            await self._linger(held)
        await self._write_and_release(held)

    async def _do_wait(self, client: AsyncClient) -> None:
        await self._wait_out_suspension(held := await self._take_any_kind(client))
        await self._finish(held)

    async def _do_poll(self, client: AsyncClient) -> None:
        await self._poll_through_suspension(held := await self._take_any_kind(client))
        await self._finish(held)

    async def _do_not_look(self, client: AsyncClient) -> None:
        await self._work_without_looking(held := await self._take_any_kind(client))
        await self._linger(held)
        await self._write_and_release(held)

    # -- programs that take a suspension for a loss

    async def _do_release(self, client: AsyncClient) -> None:
        await self._stop_at_suspension(held := await self._take(client))
        await self._write_and_release(held)

    async def _do_take_again(self, client: AsyncClient) -> None:
        """The next request follows the release immediately, so a fault may swallow only the release (M29)."""
        await self._stop_at_suspension(held := await self._take(client))
        with suppress(errors.LockLost):
            await self._make_release(held)
        await self._write_and_release(await self._take(client))

    async def _do_forget(self, client: AsyncClient) -> None:
        held = await self._take_any_kind(client)
        if self._happens(0.3):
            self._start_health_endpoint(held)
        if await self._work(held):
            await self._linger(held)
            await self.program.process.sleep(self.program.time_to_resume() + self._lease // 2)  # for FORSAKEN
        held._abandon()

    async def _is_between_sessions(self, held: AsyncHeld) -> bool:
        """Work, and then look at the handle until its session has lost the lock."""
        (belief,) = self.program.beliefs_of(held)
        while await self._work(held) and held.suspended:
            if belief.is_between_sessions():
                return True
            await self.program.process.sleep(self._lease // 16)
        return False

    async def _keep_to_the_end(self) -> None:
        while not self._world.over:
            await self.program.process.sleep(self._lease)

    async def _do_check(self, client: AsyncClient) -> None:
        held = await self._take(client)
        if await self._is_between_sessions(held):
            self._judges.suspensions.forsake(*self.program.beliefs_of(held))
            with suppress(errors.LockLost):
                held.check()
                raise Violation("CALL", f"{self.program}: check() accepts the suspended {held!r}")
            await self._keep_to_the_end()
        held._abandon()

    async def _do_on_lost(self, client: AsyncClient) -> None:
        calls: list[str] = []
        held = await self._take(client, on_lost=lambda _, reason: calls.append(reason))
        if await self._work(held):
            await self.program.process.sleep(self._lease // 16)
            if calls:
                self._judges.suspensions.forsake(*self.program.beliefs_of(held))
                await self._keep_to_the_end()
        held._abandon()

    async def _do_drop(self, client: AsyncClient) -> None:
        held = await self._take(client)
        (belief,) = self.program.beliefs_of(held)
        if await self._work(held) and self._happens(0.6):
            await self._dawdle_until_return(held)
        if belief.looks.was_invalid and held._loss_now() in (None, "lease"):
            self._judges.suspensions.dropped(belief)
            belief.drop_handle()
            self.program.process.signal(bool)  # a real process sweeps the handle without another reason to run
        else:
            held._abandon()

    async def _do_ask_again(self, client: AsyncClient) -> None:
        held = await self._take(client)
        try:
            if await self._is_between_sessions(held):
                await self._dawdle()
                second = await client.acquire(self._lock_name)
                self._world.met["suspended lock requested again"] += 1
                self._got(second)
                await self._write_and_release(second)
        except errors.Deadlock:
            if held._lost_reason != "broken":  # that stays with its holder for the lock delay
                text = f"{self.program}: {held!r} blocks the next request of its task"
                raise Violation("FORSAKEN", text) from None
        finally:
            held._abandon()

    async def _do_ask_elsewhere(self, client: AsyncClient) -> None:
        """Request the name through a new client. Only a conflicting request of the acquirer gives the lock up."""
        held = await self._take(client)
        (belief,) = self.program.beliefs_of(held)
        if await self._is_between_sessions(held):
            await self._dawdle_until_return(held)
            other, has_returned = self.program.with_new_client(), belief.valid() and bool(belief.revived_at)
            if self._happens(0.4):
                self._world.met["returned lock requested by another task"] += has_returned
                self.program.process.spawn(lambda: self._ask_briefly(other))
                await self.program.process.sleep(self._lease)
            else:
                belief.is_given_up = conflicts = held.mode is not Mode.NL
                await self._ask_briefly(other)
                if conflicts and has_returned and self._judges.suspensions.has_requested(other, belief.name):
                    if belief.valid():
                        raise Violation("FORSAKEN", f"{belief} stays, although its task has requested it again")
                    self._world.met["returned lock requested through another client"] += 1
        held._abandon()

    async def _ask_briefly(self, other: Program) -> None:
        """The request ends before the first handle could count as forgotten."""
        with suppress(*EXPECTED):
            client = other.client if self._lock_space == "default" else await other.client.space(self._lock_space)
            second = await client.acquire(self._lock_name, timeout=self._lease / 2 / SECOND, cache=False)
            other.got(second)
            second._abandon()
