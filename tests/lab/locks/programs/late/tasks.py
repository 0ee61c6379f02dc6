"""What the tasks of an outage have in common, and the rivals that come while a holder is away."""

from __future__ import annotations

from typing import Any, NamedTuple

from dlm.client.aio.client import AsyncClient
from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.client.session.core.lock_record import WRITERS
from dlm.errors import InvalidRequest
from dlm.types.locks import Mode
from tests.lab.locks.programs.calls import EXPECTED, RandomCalls
from tests.lab.locks.programs.late.overdue import OverdueRule
from tests.lab.locks.programs.late.suspensions import SuspensionRules
from tests.lab.locks.programs.names import LONG_JOB
from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.programs.program import Program
from tests.lab.locks.simulated_clients import join_name

#: Each is the end of the name of a method of ``Visitor``.
VISITS = ("try", "try", "try", "wait", "wait", "look", "look", "break", "release_space")


class Judges(NamedTuple):
    """The rules to which these tasks report."""

    suspensions: SuspensionRules
    overdue: OverdueRule


class Once(RandomCalls):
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
        try:
            await self._make_release(held, wait=True)
        except InvalidRequest as error:
            if error.code != "too_many":  # the rule MEMORY judges that refusal
                raise
        else:
            self._world.values.writes(writer)


class Visitor(Once):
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
