"""The programs of a seed with overload: those of the greedy user, and the workers of other users.

UNSENT   A request whose call has ended is not sent any more, and a try that was never sent does not say "taken".
COUNTER  No two additions to a counter return the same number.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from dlm import Mode, errors
from dlm.client.aio.held import AsyncHandle, AsyncHeld
from dlm.client.session.core.base_session import Unsent
from tests.lab.locks.programs.process import Interrupted
from tests.lab.locks.programs.program import Program
from tests.lab.locks.swarm.overload.scripts import SECOND
from vsync.testing.evs_views import Violation

GREEDY = b"greedy"  #: the beginning of the names that one call uses
HOT = b"hot"  #: the name of all waiters
TAKEN = GREEDY + b"-taken"  #: another user holds it, so all multi-locks that include it time out
PAGE = GREEDY + b"-page"  #: another user holds it in CR, so each conversion is a message
TIMEOUT_S = 1.0
_CROWD_PERIOD = 3 * SECOND  #: those multi-locks give up together
_MOST_WAITERS = 150
_COUNTERS = 3


class Greedy:
    """The calls of one program, each in a task of its own. They release their locks immediately.

    ``counted`` has the name and the result of each addition of its user.
    """

    def __init__(self, program: Program, has_window: bool, counted: set[tuple[bytes, int]]) -> None:
        self.program = program
        self.calls = 0  #: in progress
        self.waiters = 0  #: that have begun
        #: Their times. A request for ``HOT`` or ``TAKEN`` counts when it is sent, because that holder stays.
        self.grants: list[int] = []
        self.release_began: int | None = None  #: that of its first lock, until the node has confirmed it
        self._first: AsyncHandle | None = None
        self._has_window, self._counted = has_window, counted
        # With unlimited patience, its tries would be repeated faster than the node reads them. A real client that
        # repeats calls always has a window.
        if not has_window and program.client._connection.patience in (None, math.inf):
            program.client._connection.patience = 0
        self._world, self._clock = program.world, program.process.scheduler
        self._numbers = itertools.count()
        self._arrived: set[bytes] = set()  # at the node's socket
        self._ended: dict[bytes, int] = {}
        self._seen: set[Unsent] = set()
        self._passed_over: set[Unsent] = set()

    def call(self, kind: str) -> None:
        """Start a call."""
        self.calls += 1
        self.program.process.spawn(partial(self._call, kind))

    def take_first(self) -> None:
        """Take a lock before the burst."""

        async def take() -> None:
            self._first = held = await self._do_patient(GREEDY)
            self.program.got(held)

        self.program.process.spawn(take)

    def release_first(self) -> None:
        """Release that lock, and wait for the node's confirmation."""

        async def release() -> None:
            assert self._first is not None
            self.release_began = self._clock.now
            with suppress(errors.LockLost, errors.NotConnected, errors.LockTimeout):
                await self._first.release(wait=True)
            self.release_began = None

        self.program.process.spawn(release)

    def arrived(self, args: Mapping[str, Any]) -> None:
        """A request for new locks has reached the node's socket. Raises ``Violation``."""
        for name in [args["name"]] if "name" in args else [row[0] for row in args["locks"]]:
            self._arrived.add(name)
            if name in (HOT, TAKEN):
                self.grants.append(self._clock.now)
            if self._clock.now > self._ended.get(name, self._clock.now) + self.program.way:
                raise Violation("UNSENT", f"{self.program} has sent the request for {name!r} after its call ended")

    def count_states(self) -> None:
        """Look at the window."""
        session = self.program.client._connection.session
        self._seen.update(session.window.unsent.values() if session is not None else ())
        passed_over = {each for each in self._seen if each.is_passed_over} - self._passed_over
        self._passed_over |= passed_over
        self._world.met["request passed over"] += len(passed_over)

    async def _call(self, kind: str) -> None:
        name, session = b"%s%d-%d" % (GREEDY, self.program.pid, next(self._numbers)), None
        if not self._has_window and (session := self.program.client._connection.session) is not None:
            session.window.room = 1 << 30
        try:
            held: AsyncHandle | None = await getattr(self, "_do_" + kind)(name)
            if held is not None:
                self.grants.append(self._clock.now)
                self._world.granted += 1
                for part in held._parts:
                    self.program.got(part)
                await held.release()
        except (Interrupted, errors.LockTimeout, errors.NotConnected, errors.LockLost):
            self._ended[name] = self._clock.now
            if kind not in ("waiter", "count") and name not in self._arrived:
                self._world.met[f"{kind} call ended unsent"] += 1
        self.calls -= 1

    async def _do_timed(self, name: bytes) -> AsyncHandle:
        return await self.program.client.acquire(name, timeout=TIMEOUT_S)

    async def _do_patient(self, name: bytes) -> AsyncHeld:
        return await self.program.client.acquire(name, timeout=None)

    async def _do_multi(self, name: bytes) -> AsyncHandle:
        return await self.program.client.acquire_all(name, name + b"b", timeout=TIMEOUT_S)

    async def _do_crowd(self, name: bytes) -> AsyncHandle:
        timeout = TIMEOUT_S + -self._clock.now % _CROWD_PERIOD / SECOND
        return await self.program.client.acquire_all(name, TAKEN, timeout=timeout)

    async def _do_conversion(self, name: bytes) -> AsyncHandle:
        held = await self.program.client.acquire(PAGE, Mode.CR, timeout=TIMEOUT_S, cache=False)
        try:
            await held.convert(Mode.CW, TIMEOUT_S)
        except errors.DLMError:
            await held.release()
            raise
        self._world.met["conversion in a burst"] += 1
        return held

    async def _do_cancelled(self, name: bytes) -> AsyncHandle:
        return await self.program.process.interrupted_after(
            self.program.rng.randint(1, SECOND), self._do_patient(name)
        )

    async def _do_waiter(self, name: bytes) -> AsyncHandle:
        if self.waiters >= _MOST_WAITERS:
            return await self._do_timed(name)
        self.waiters += 1
        return await self.program.client.acquire(HOT, timeout=None, cache=False)

    async def _do_count(self, name: bytes) -> None:
        """Half of the additions create a counter. Its name lacks ``GREEDY``, because it stays."""
        rng = self.program.rng
        name = b"sum%d" % rng.randrange(_COUNTERS) if rng.random() < 0.5 else name.replace(GREEDY, b"new")
        total = await self.program.client.counter(name).add(timeout=TIMEOUT_S)
        if (name, total) in self._counted:
            raise Violation("COUNTER", f"{self.program}: {name!r} has returned {total} again")
        self._counted.add((name, total))
        self._world.met["addition in a burst"] += 1

    async def _do_try(self, name: bytes) -> AsyncHandle | None:
        held = await self.program.client.try_lock(name)
        if held is None and name not in self._arrived:
            raise Violation("UNSENT", f"{self.program}: a try that was never sent says that {name!r} is taken")
        return held


class Worker:
    """A program of another user. It takes a new name, and releases it, again and again."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self.is_done = False
        self.began: int | None = None  #: the present lock with its release
        program.process.spawn(self._run)

    async def _run(self) -> None:
        program = self.program
        for number in itertools.count():
            await program.process.sleep(program.rng.randint(1, SECOND))
            if self.is_done:
                return
            self.began = program.process.scheduler.now
            try:
                held = await program.client.acquire(b"work%d-%d" % (program.pid, number), timeout=None)
                program.got(held)
                await held.release(wait=True)
            except (errors.LockLost, errors.NotConnected, errors.LockTimeout):
                if program.must_not_lose:
                    raise
            self.began = None
