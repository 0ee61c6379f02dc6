"""Tasks that hold something for most of a run, so that restarts and faults find locks to keep.

COUNTER  The sums that a counter returns rise, unless the table was lost. ``tests.lab.locks.facts`` judges that.
"""

from __future__ import annotations

from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.client.aio.recipes import AsyncCounter
from dlm.types.locks import Flag, Mode
from tests.lab.locks.programs.calls import RandomCalls
from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.programs.program import Program
from tests.lab.locks.table_watch import Entered
from vsync.testing.evs_views import Violation


class Holding(RandomCalls):
    """Waits for one lock or leadership, and rarely gives it up while its node works."""

    slowness = 2

    def __init__(self, program: Program, name: bytes, leads: bool = False) -> None:
        super().__init__(program)
        self._lock_name, self._leads = name, leads

    async def _act(self) -> None:
        if not self.held:
            await self._take()
            return
        held, state = self.held[0], self.program.client._connection.state()[0]
        if not self._look(held) or self._happens({"suspended": 0.15, "offline": 0.03}.get(state, 0.01)):
            if held.kept and state != "open":
                self._world.met[f"kept lock released while {state}"] += 1
            await self._give_up(held)
        elif isinstance(held, AsyncHeld) and not held.converting and self._happens(0.08):
            await self._change(held)
        elif self._habits.renewing and held._hold_until() and self._happens(0.7):
            self._renew(held)

    async def _take(self) -> None:
        client, name = self.program.client, self._lock_name
        if self._leads:
            keep, limit = self._keep(), self._max_hold() if self._habits.renewing else None
            election = client.election(name, str(self.program.pid), keep=keep, max_hold=limit)
            with self._requesting():
                term = await self._campaign(election)
            self.held.append(term)
            self.program.got(term.held, limit)
        else:
            keep, limit = self._keep(), self._max_hold()
            with self._requesting():
                held = await self._make(f"acquire({name!r})", client.acquire(name, keep=keep, max_hold=limit))
            self.held.append(held)
            self._got(held, limit)

    async def _give_up(self, held: AsyncHandle) -> None:
        self.held.remove(held)
        await self._make_release(held, wait=True)

    async def _change(self, held: AsyncHeld) -> None:
        call = f"convert({held.name!r})"
        if held.kept and not (self._habits.only_keepable or held._hold_until()) and self._happens(0.2):
            await self._make(call, held.convert(held.mode, flags=Flag.PERSISTENT))
            self._world.met["kept lock made persistent"] += 1
            await self._release(held)
        else:
            await self._make(call, held.convert(Mode.PR if held.mode is Mode.EX else Mode.EX))


class Rival(Holding):
    """Wants a lock that another program holds, and may break it first. It shows if the lock is freed too early."""

    slowness = 1

    def __init__(self, program: Program, name: bytes, breaks: bool) -> None:
        super().__init__(program, name)
        self._breaks = breaks

    async def _take(self) -> None:
        if self._breaks:
            await self._break_name(self.program.client, self._lock_name)
            self._breaks = False
        await super()._take()


class Hanging(RandomCalls):
    """Takes one name with a hold limit, and keeps its handle beyond that. The other tasks of this kind wait."""

    async def _act(self) -> None:
        program, lease = self.program, self._world.cluster.options.timing.lease
        limit = self._rng.randint(1, self._rng.choice([lease // 2, 3 * lease]))
        pauses = bool(self._habits.stop) and self._happens(0.4)
        if pauses and self._happens(0.7):  # the request still leaves, but its reply stays unread
            program.stop(self._rng.randint(1, limit))
        asked = program.client.acquire(b"hung", keep=self._keep(), max_hold=limit / SECOND)
        held = await self._make("acquire(b'hung')", asked)
        self.held.append(held)
        self._got(held, limit / SECOND)
        for _ in range(self._rng.choice([0, 1, 3, 10]) if self._habits.renewing else 0):
            rest = round((held.remaining_hold or 0) * SECOND)
            near = rest + self._rng.randint(-1, 1) * self._moment()  # the request or its reply may cross the expiry
            await program.process.sleep(max(self._rng.choice([near, *[self._rng.randint(0, rest)] * 3]), 1))
            if self._world.over or not self._renew(held):
                break
        hang = limit + self._rng.randint(1, 2 * lease)
        if pauses and not self._world.over:
            self._world.met["paused beyond its hold limit"] += 1
            program.stop(hang)
        until = program.process.scheduler.now + hang
        while program.process.scheduler.now < until and not self._world.over:
            await program.process.sleep(lease // 2)
        await self._release(held)


class Counting(RandomCalls):
    """Adds to a counter now and then. Each user has counters of their own."""

    slowness = 8

    def __init__(self, program: Program, name: bytes) -> None:
        super().__init__(program)
        self._counter: AsyncCounter = program.client.counter(b"%s.%d" % (name, program.uid))
        self._sum = self._tables_begun = 0
        self._world.on_entered.append(self._entered)

    def _entered(self, seen: Entered) -> None:
        if seen.empty:
            self._sum, self._tables_begun = 0, self._tables_begun + 1

    async def _act(self) -> None:
        counter, program, tables_begun = self._counter, self.program, self._tables_begun
        total = await self._make("counter.add()", counter.add())
        if total <= self._sum:
            raise Violation("COUNTER", f"{program}: {counter!r} has gone from {self._sum} to {total}")
        self._world.met["counter continued from a restored table"] += self._world.is_restored and self._sum > 0
        self._sum = total if tables_begun == self._tables_begun else 0
        self._world.met["counter with keep=True" if program.client._connection.keep else "counter"] += 1
