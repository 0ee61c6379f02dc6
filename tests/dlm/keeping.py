"""A simulated cluster with a keep time, and real clients whose calls, cables and next nodes a test chooses.

The simulator's rule GRANT-Q2 judges ``held.valid`` of every handle that a call returns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from random import Random
from typing import Any

import dlm
from dlm.node.service import DlmService
from dlm.table.grants.lock import Lock
from dlm.table.lockspace_options import Options
from dlm.table.table import Table
from tests.dlm.stage import IDLE, Stage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.channels import SimChannel
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.program import Program
from tests.lab.locks.programs.wire import END
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import scaled
from vsync.flows.flow import Flow

__all__ = ["FOREVER", "KEEP_S", "LEASE_S", "Actor", "Call", "KeepStage"]

TIMING = scaled(0.2)
LEASE_S = TIMING.lease / 1e6
KEEP_S = 5 * LEASE_S
FOREVER = 3_600_000_000  #: µs


@dataclass
class Call:
    """A call of a program. ``result`` is its exception if it has failed."""

    program: Actor
    ended_at: float | None = None
    result: Any = None

    def ended(self) -> bool:
        return self.ended_at is not None


class Actor(Program):
    """A program that reaches only the node ``goes_to``, or none."""

    goes_to: int | None = None

    async def _connect(self) -> SimChannel:
        if self.goes_to is None or not self.world.cluster[self.goes_to].up:
            raise dlm.NotConnected("no node can be reached")
        self.home, self.channel = self.world.cluster[self.goes_to], None
        return await super()._connect()

    def cut_off(self) -> None:
        """Its cable carries nothing, and it reaches no other node."""
        self.channel.cut, self.goes_to = True, None

    def reset(self, goes_to: int | None) -> None:
        """Both ends learn that the connection is over. Frames that are under way to the program are lost."""
        self.goes_to = goes_to
        self.channel._read(END)


class KeepStage(Stage):
    """By custom the holder of ``r`` begins at node 1, and its waiter is at node 3."""

    def __init__(self, nodes: int = 3, keep_s: float = KEEP_S, stable: bool = False) -> None:
        timing = replace(TIMING, keep=round(keep_s * 1e6))
        habits = replace(IDLE, programs=Habits(0, 1, remote=1.0), space=Options(stable=stable))
        super().__init__(timing=timing, nodes=nodes, habits=habits)
        self.programs = self.locks.programs
        self.until(self.grants)

    # -- programs

    def program(self, node: int, remote: bool = False) -> Actor:
        program = Actor(self.programs, self.cluster[node], Random(len(self.programs.running)), remote=remote)
        program.goes_to, program.client._connection.moves = node, True
        self.programs.running[program] = []
        return program

    def begin(self, program: Actor, flow: Callable[[], Flow[Any]]) -> Call:
        call = Call(program)

        async def task() -> None:
            try:
                call.result = await flow()
            except dlm.DLMError as error:
                call.result = error
            call.ended_at = self.cluster.now
            if isinstance(call.result, dlm.AsyncHeld):
                program.got(call.result)

        program.process.spawn(task)
        return call

    def result(self, call: Call) -> Any:
        self.until(call.ended, 4 * KEEP_S)
        return call.result

    def call(self, program: Actor, flow: Callable[[], Flow[Any]]) -> Any:
        return self.result(self.begin(program, flow))

    def open(self, program: Actor, space: str) -> dlm.AsyncClient:
        return program.client if space == "default" else self.call(program, lambda: program.client.space(space))

    def holder(
        self,
        remote: bool = True,
        mode: str = "EX",
        keep: bool | float | None = True,
        space: str = "default",
        node: int = 1,
    ) -> tuple[Actor, dlm.AsyncHeld]:
        """A program that holds ``r``."""
        program = self.program(node, remote)
        client = self.open(program, space)
        held = self.call(program, lambda: client.acquire("r", mode, keep=keep))
        assert held.valid
        return program, held

    def waiter(self, node: int = 3, mode: str = "EX", space: str = "default") -> Call:
        """A local program asks for ``r``, and its request has time to get into the queue."""
        program = self.program(node)
        client = self.open(program, space)
        call = self.begin(program, lambda: client.acquire("r", mode))
        self.cluster.advance(LEASE_S / 4)
        return call

    # -- faults

    def mute(self, node: int) -> None:
        """The messages of a node are lost while its tokens arrive. So it delivers them to itself alone."""
        self.cluster.network.drop = lambda src, dst, frame: src == node and frame[TYPE_AT] in MESSAGE_FRAMES

    def crash(self, *nodes: int) -> None:
        self.cluster.network.drop = None
        for node in nodes:
            self.cluster.crash(node)

    def stop(self, node: int) -> None:
        """Let a daemon leave in order."""
        self.cluster[node].leave()
        self.until(lambda: not self.cluster[node].up)

    def stop_together(self, *nodes: int) -> None:
        """Ask these daemons to leave at the same moment, and wait for their end."""
        for node in nodes:
            self.cluster[node].leave()
        self.until(lambda: not any(self.cluster[node].up for node in nodes))

    def origin(self, node: int) -> str:
        """The code that says where the table of a node came from."""
        return self.locks.lockers[node].status()["table_origin"]["code"]

    def start(self, *nodes: int) -> None:
        """Start daemons, and wait until they have the table."""
        for node in nodes:
            self.cluster.restart(node)
        self.until(lambda: all(self.locks.lockers[node].replica.open for node in nodes))

    def delay_messages(self, node: int) -> Callable[[], None]:
        """Keep back what the lock manager of a node sends, as a long queue does. Return what lets it go."""
        host, late = self.locks.lockers[node].host, []
        host.submit = lambda *args, **more: late.append(("submit", args, more))
        host.forward = lambda *args, **more: late.append(("forward", args, more))

        def let_go() -> None:
            del host.submit, host.forward
            assert late, "the node has sent nothing"
            for method, args, more in late:
                getattr(host, method)(*args, **more)

        return let_go

    def configure_default(self, **options: Any) -> None:
        """Write options of lockspace ``default``, and fence agents, into the files for the next starts."""
        self.locks.options = replace(self.locks.options, space=Options(**options))

    def start_loading(self, *nodes: int) -> None:
        """Start daemons, and return while they load their saved tables. That takes them a lease."""

        def slow_down(locker: DlmService) -> None:
            saved, refresh = locker.saving.table, locker.schedule.refresh
            load = saved.load

            def slow_load(table: Table) -> Iterator[int]:
                steps, until = load(table), locker.replica.now + TIMING.lease
                yield next(steps)
                while locker.replica.now < until:
                    yield locker.replica.backlog.portion
                yield from steps

            # A turn takes no virtual time, so the clock would never reach the end of the load.
            saved.load = slow_load
            locker.schedule.refresh = lambda: (due := refresh()) and max(due, locker.replica.now + 1000)

        for node in nodes:
            self.cluster.restart(node)
            slow_down(self.locks.lockers[node])
        self.until(lambda: all(self.locks.lockers[node].replica.backlog.event for node in nodes))

    def set_keep(self, seconds: float) -> None:
        settings = {"timing.keep_ms": round(1000 * seconds)}
        self.cluster[2].request(SESSION, 0, "nodes", "configure", {"settings": settings})
        lockers = [self.locks.lockers[node.id] for node in self.cluster if node.up]
        self.until(lambda: all(each.replica.keep.setting == round(seconds * 1e6) for each in lockers))

    # -- what is the case

    def grants(self) -> bool:
        """True if no node that runs is in a grace period."""
        lockers = self.locks.lockers
        return all(node.clock() >= lockers[node.id].replica.lease.grace_until for node in self.cluster if node.up)

    def kept(self, node: int = 3) -> list[Lock]:
        """The kept locks in the table of a node, parked ones included."""
        return list(self.locks.lockers[node].table.waits.kept)

    def parked(self, node: int = 3) -> list[Lock]:
        return list(self.locks.lockers[node].table.waits.parked)

    # -- how a story ends

    def outlives(self, held: dlm.AsyncHeld, waiter: Call, at: int) -> None:
        """The lock stays valid for longer than a parked one could, and then it is at this node."""
        fence, until = held.fence, self.cluster.now + KEEP_S + 3 * LEASE_S
        self.until(lambda: self.cluster.now >= until or waiter.ended() or not would_be_valid(held), 2 * KEEP_S)
        assert held.valid
        assert held.fence == fence
        assert not waiter.ended()
        assert [(lock.key[0], lock.fence) for lock in self.kept(at)] == [(at, fence)]

    def takes_over(self, waiter: Call, held: dlm.AsyncHeld) -> dlm.AsyncHeld:
        """The waiter gets the lock, and the former handle is not valid then."""
        new = self.result(waiter)
        assert new.valid
        assert new.fence > held.fence
        assert not held.valid
        return new
