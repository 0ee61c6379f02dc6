"""A program with a real lock client and a real dictionary, each with a session of its own.

It tells the history which request each write belongs to, and what its copy applies.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any

from dlm.client.aio.dictionary import AsyncReplicatedDict
from dlm.errors import NotConnected
from tests.lab.locks.dictionary.history import Request, Write
from tests.lab.locks.programs.program import Program
from tests.lab.locks.programs.replica_runtime import ReplicaRuntime
from tests.lab.ring.simulator.host import SimNode
from vsync.client.aio import LoopConnection
from vsync.client.connection import Connection
from vsync.client.membership import Membership
from vsync.flows.dialer import Dialed
from vsync.ipc.channel import Channel
from vsync.ipc.reply import Reply
from vsync.replicas.applier import Entry
from vsync.replicas.driver.flows import Driver
from vsync.replicas.link import Answer
from vsync.replicas.own_calls import Call

if TYPE_CHECKING:
    from tests.lab.locks.dictionary.world import World

NAME = "shop"


class Line(Program):
    """The way of a dictionary to its node. It can fail while that of the lock client works, and the reverse."""

    def __init__(self, program: Program) -> None:
        super().__init__(program.world, program.home, Random(program.rng.random()), remote=program.node is None)
        self.process = program.process
        self.connection = _Connection(self)

    def _session(self) -> Dialed | None:
        return self.connection.session


class _Connection(LoopConnection):
    """It waits and raises as ``dlm.client.dictionaries`` sets it up for a client with endless patience."""

    not_connected, patience = NotConnected, inf

    def __init__(self, line: Line) -> None:
        super().__init__("/simulated", "member")
        self._line, self.clock_us, self.jitter = line, line.clock, line.rng.random

    def _aim(self) -> None:
        """No real socket has a note about a restart."""

    def _new_driver(self) -> Any:
        return self._line.process

    async def _connect(self, target: object) -> Channel:
        channel = await self._line._connect()
        channel.welcome = {**channel.welcome, "cluster": "simulated"}
        return channel

    def when_dropped(self, user: object, action: Callable[[Connection], None]) -> None:
        """The garbage collector must have no effect on a run."""


class Member:
    """``opened`` is settled when ``shop`` can be used."""

    def __init__(self, world: World, home: SimNode, is_remote: bool) -> None:
        self.world, self.program = world, world.programs.start(home, remote=is_remote)
        self.process, self.line = self.program.process, Line(self.program)
        self.shop = AsyncReplicatedDict(self.line.connection, NAME)  # type: ignore[arg-type]
        self.opened = Reply()
        self.is_closing = False
        self.requests: dict[object, Request] = {}  #: by task: the one whose call it is in
        self._writes: dict[Call, Write] = {}
        self._runtime = ReplicaRuntime(self.program)
        self.process.spawn(self._open)

    def __str__(self) -> str:
        return str(self.program)

    def kill(self) -> None:
        """End the process at once."""
        if self.line.channel is not None:
            self.line.channel.hang_up()
        self.program.kill()
        self._runtime.close()
        if (driver := self.shop._replica._running) is not None:
            driver.ended.settle(None, None)  # otherwise a driver that has never run would await the real exit

    async def _open(self) -> None:
        """As ``AsyncReplicatedDict.open``, which would choose asyncio."""
        replica, connection = self.shop._replica, self.line.connection
        await replica._open(connection, None, LoopConnection, Membership, self._runtime)
        self._tap_calls(replica._driver)
        self._tap_log(replica._driver)
        await self.shop._await_entries()
        self.opened.settle(None, None)

    def _tap_calls(self, driver: Driver) -> None:
        """Two calls can have equal bytes, so a write is identified by its place in a batch."""
        member = driver.calls.member
        outbox, add, ask = member.outbox, member.outbox.add, member.outbox._writer.ask

        def added(call: Call, is_submitted: bool = False) -> None:
            if call.is_write and not call.is_optional:
                self._writes[call] = Write(self.requests[self.process.current])
            add(call, is_submitted)

        def asked(verb: str, args: Answer, *callbacks: Any) -> None:
            assert outbox._batch is not None
            calls = outbox._batch.forms[len(args["writes"])]
            self.world.batches[member.link.writer, args["serial"], len(calls)] = list(map(self._writes.get, calls))
            ask(verb, args, *callbacks)

        vars(outbox)["add"], vars(outbox._writer)["ask"] = added, asked

    def _tap_log(self, driver: Driver) -> None:
        world, member = self.world, driver.calls.member
        finish, on_load = member.applier._finish, member.feed._on_load

        def finished(entry: Entry, results: list[Any]) -> None:
            writes = world.batches[entry[1], entry[2], len(results)]
            if world.is_traced:
                names = [str(each.request) if each else "an end" for each in writes]
                world.say(f"{self} applies {entry[0]} of {member.generation}: {names}: {results}")
            world.judge(world.history.applied, member.generation, entry[0], writes, results)
            finish(entry, results)

        def loaded(plan: Answer, base: int) -> None:
            staged = self.shop._entries.staged
            assert staged is not None
            world.say(f"{self} loads the checkpoint at {base} of {plan['generation_text']}")
            world.met["checkpoint with claims loaded"] += bool(staged.claims)
            world.judge(world.history.loaded, plan["generation_text"], base, staged.copy(), plan["index"])
            on_load(plan, base)

        vars(member.applier)["_finish"], member.feed._on_load = finished, loaded
