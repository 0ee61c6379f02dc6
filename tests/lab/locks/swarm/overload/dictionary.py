"""A dictionary of a greedy user. Its members use the library's ``Driver``, as ``AsyncReplicatedDict`` does.

STORED  After a burst, every member has all confirmed writes, and no member has stopped.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Coroutine
from typing import Any

from tests.lab.locks.programs.process import Process
from tests.lab.locks.programs.program import Program
from tests.lab.locks.programs.replica_runtime import ReplicaRuntime
from tests.lab.locks.swarm.overload.callers import TIMEOUT_S
from vsync.client.connection import Connection
from vsync.client.membership import Membership
from vsync.replicas.driver.flows import Driver
from vsync.replicas.driver.steps import Options
from vsync.replicas.entries import Entries
from vsync.replicas.link import Machine
from vsync.replicas.writes import change
from vsync.testing.evs_views import Violation


class Dictionary:
    """Each of the ``programs`` becomes a member, with a session of its own."""

    def __init__(self, name: str, programs: list[Program]) -> None:
        self.calls = 0  #: in progress
        self._name, self._programs, self._world = name, programs, programs[0].world
        self._members: dict[Program, tuple[Driver, Entries]] = {}
        self._keys = itertools.count()
        self._confirmed: set[int] = set()
        for program in programs:
            self._start(program, self._open)

    def write(self, timeout: float | None = TIMEOUT_S) -> None:
        """Let the next member set a new key."""
        key = next(self._keys)
        self._start(self._programs[key % len(self._programs)], self._write, key, timeout)

    def write_large(self, size: int, until: int) -> None:
        """Let a member write one large value after another, until this time."""
        self._start(self._programs[0], self._write_large, size, until)

    def close(self) -> None:
        """Let each member read the dictionary, and leave."""
        for program in self._programs:
            self._start(program, self._close)

    def _start(self, program: Program, call: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        async def make() -> None:
            await call(program, *args)
            self.calls -= 1

        self.calls += 1
        program.process.spawn(make)

    async def _open(self, program: Program) -> None:
        entries, connection = Entries(), _Connection(await program._open_channel(), program.process)
        options = Options.of(self._name, Machine(entries.apply, entries.save, entries.load), None, False, 0, None)
        group = await connection.join(Membership, self._name, options.data, None)
        driver = Driver(ReplicaRuntime(program), group, connection, options)
        self._members[program] = driver, entries
        program.process.spawn(driver.run)
        await self._call(program, None, None)

    async def _call(self, program: Program, write: bytes | None, timeout: float | None) -> None:
        if error := (await self._members[program][0].call(write, timeout)).error:
            raise Violation("STORED", f"{program} gets {error!r} from {self._name!r}")

    async def _write(self, program: Program, key: int, timeout: float | None) -> None:
        try:
            await self._call(program, change(key, True), timeout)
        except TimeoutError:
            return
        self._confirmed.add(key)
        self._world.met["write in a burst"] += timeout is not None

    async def _write_large(self, program: Program, size: int, until: int) -> None:
        while program.process.scheduler.now < until:
            await self._call(program, change("large", bytes(size)), None)
            self._world.met["large value for many members"] += 1

    async def _close(self, program: Program) -> None:
        driver, entries = self._members[program]
        await self._call(program, None, None)
        if missing := self._confirmed.difference(entries.keys()):
            raise Violation("STORED", f"{program} lacks the key {min(missing)} of {self._name!r}")
        await driver.close(None)


class _Connection(Connection):
    def __init__(self, channel: Any, process: Process) -> None:
        self._process = process
        super().__init__(channel, "member")

    def _new_driver(self) -> Any:
        return self._process

    def when_dropped(self, user: object, action: Callable[[Connection], None]) -> None:
        """The garbage collector must have no effect on a run."""
