"""One simulated program: a process with a real ``AsyncClient``, its clock, its user and its way to a node."""

from __future__ import annotations

import math
from random import Random
from typing import TYPE_CHECKING

from dlm.client.aio.client import AsyncClient
from dlm.client.aio.connections import LoopConnection
from dlm.client.base import ClientBase
from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.handle import LockHandle
from dlm.errors import NotConnected
from dlm.protocol.keep_secrets import SECRET_BYTES
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.channels import LocalChannel, RemoteChannel, Seat, SimChannel
from tests.lab.locks.programs.process import Process
from tests.lab.locks.programs.reports import Reports
from tests.lab.ring.simulator.host import SimNode
from vsync.flows.dialer import Dialed
from vsync.service import Credentials

if TYPE_CHECKING:
    from tests.lab.locks.programs.plugin import Programs


HOUR = 3_600_000_000
MILLION = 1_000_000
SOCKET_US = 20  #: a frame's way through a Unix socket
CONNECT_LEASES = 2.5  #: an attempt to connect times out after so long, as with the default timers
URL = "/run/vsync/sim.sock"


class Program:
    """It runs on the host ``home``. If it is ``remote`` it has a host of its own, and may use any node.

    ``lag``: the µs until it reads a frame, at most.
    """

    def __init__(
        self, world: Programs, home: SimNode, rng: Random, *, remote: bool = False, uid: int = 0, lag: int = 0,
        other_clock: bool = False,
    ) -> None:  # fmt: skip
        self.world, self.home, self.rng = world, home, rng
        self.node = None if remote else home  #: it ends when this host is switched off
        self.pid, self.uid, self.lag = world.new_number(), uid, lag
        self.process = Process(world.cluster.scheduler, rng, self.judge)
        self.channel: SimChannel | None = None  #: the latest one
        self.beliefs: list[Belief] = []
        self.sessions: list[int] = []  #: the numbers of all that it has had
        self.closed_spaces: set[str] = set()
        self.longest_lag = lag
        self.roams = remote  #: it knows the addresses of all nodes
        self.must_not_lose = False  #: no loss of a lock is excused
        self.stopped_until = self.cut_at = -HOUR  #: of the last time, by the scheduler
        self.unreachable_until = -HOUR  #: it can open no session until then
        self._timing = timing = world.cluster.options.timing
        self.way = rng.choice([200, timing.lease // 50]) if remote else SOCKET_US  #: of a frame to the node, in µs
        self._other_clock = other_clock
        self._since = home.clock()
        self._ahead = rng.choice([HOUR, rng.randint(-timing.lease, timing.lease)]) if other_clock or remote else 0
        drift = world.cluster.options.drift_ppm
        self._ppm = rng.choice([-drift, drift]) if remote else rng.choice([0, -1_000, 1_000]) if other_clock else 0
        patience = rng.choice([None if timing.keep else 0, math.inf, timing.token / MILLION])
        connection = LoopConnection(lambda: self.process, self._connect, patience, True, "keep")
        connection.clock_us, connection.jitter = self.clock, Random(self.pid).random
        connection.random_bytes = Random(f"secrets/{self.pid}").randbytes
        connection.keeper.seed = connection.random_bytes(SECRET_BYTES)
        connection.moves = bool(timing.keep)
        connection.keeper.keeps.batches.size = connection.keeper.moves.batches.size = world.habits.batch
        self.client = AsyncClient.__new__(AsyncClient)  # its own constructor would choose asyncio and a socket
        ClientBase.__init__(self.client, connection, "default", True)
        self.reports = Reports(self) if world.wants_reports else None

    def with_new_client(self) -> Program:
        """Return another client of this process. It has sessions of its own, so the rules see another program."""
        other = self.world.start(self.home, remote=self.node is None, uid=self.uid)
        other.process = self.process
        return other

    def clock(self) -> int:
        """Return its boot-time clock in µs."""
        if self.node is None:
            now = self.process.scheduler.now
            return HOUR + self._ahead + now + now * self._ppm // MILLION
        host = self.node.clock()
        return host + self._ahead + (host - self._since) * self._ppm // MILLION

    async def _reach(self, node: SimNode) -> None:
        """Make this node the program's home. A remote program first needs a handshake, which may fail."""
        port = self.world.ports.get(node.id) if self.node is None else None
        if port is not None and not await port.shake_hands(self.process, str(self.pid), self.way, self.roams):
            raise NotConnected("the handshake has failed", url=URL)
        self.home = node

    def _best_nodes(self) -> list[SimNode]:
        """A real client tries all addresses, and prefers a node that grants locks. Only kept locks need that."""
        doors = self.world.doors.values() if self._timing.keep else ()
        listening = [door for door in doors if not (door.node.leaving or door.node.paused)]
        granting = [door for door in listening if door.wants_clients() and door.gives_leases()]
        return [door.node for door in granting or listening] or list(self.world.cluster.nodes.values())

    def _session(self) -> Dialed | None:
        """Return the latest session of the client that uses its channels."""
        return self.client._connection.session

    async def _connect(self) -> SimChannel:
        """Open a channel. While it only competes with an open session, that session stays the program's own."""
        session = self._session()
        if session is None or not isinstance(previous := session.channel, RemoteChannel) or not previous.is_open:
            return await self._open_channel()

        def return_to_previous(_: str = "") -> None:
            if self._session() is session:
                self.channel, self.home = previous, previous.end.door.node

        try:
            channel = await self._open_channel()
        finally:
            return_to_previous()
        assert isinstance(channel, RemoteChannel)
        channel.on_close(return_to_previous)
        limit_s = CONNECT_LEASES * self._timing.lease / MILLION
        await self.process.wait(lambda: channel.is_answered or not channel.is_open, limit_s, channel.renewed)
        if not (channel.is_answered and channel.is_open):
            channel.close()
            raise NotConnected("the node does not answer", url=URL)
        self.channel, self.home = channel, channel.end.door.node
        return channel

    async def _open_channel(self) -> SimChannel:
        rng, world = self.rng, self.world
        if self.process.scheduler.now < self.unreachable_until:
            raise NotConnected("the network is unreachable", url=URL)
        has_to_choose = self.roams and (self.channel is not None or not self.home.up)
        await self._reach(rng.choice(self._best_nodes()) if has_to_choose else self.home)
        door = world.doors.get(self.home.id)
        if door is None or not door.open or door.node is not self.home or (self.node is None and self.home.leaving):
            raise NotConnected("no daemon listens", url=URL)
        lag = lambda: self.way + int(rng.random() * self.lag)  # noqa: E731
        seat, number = Seat(self.process, self.clock, lambda: self.way, lag, self.judge), world.new_number()
        if self.node is None:
            self.channel = RemoteChannel(seat, door, number, self.roams, Random(number), self._count)
        else:
            slack = rng.randint(0, self._timing.lease // 4) if self._other_clock else 0
            around = self.clock() - slack, self.clock() + slack
            self.channel = LocalChannel(seat, door, number, rng.random() < 0.9, *around, not self._other_clock)
        self.sessions.append(number)
        pid = 0 if self.node is None else self.pid
        who = Credentials(pid, self.uid, self.uid, f"program{self.pid}", self.channel.shared, strict=True)
        self.process.scheduler.after(0, door.admit, self.channel.end, who)
        world.met["remote session" if self.node is None else "local session"] += 1
        return self.channel

    def _count(self, what: str) -> None:
        self.world.met[what] += 1

    # -- what it believes

    def got(self, held: LockHandle, max_hold: float | None = None, has_on_lost: bool = False) -> Belief:
        """A call has returned this handle. Raises ``Violation``."""
        belief = Belief(self, held)
        belief.limit = round((max_hold or 0) * MILLION)
        belief.is_given_up |= has_on_lost
        self.beliefs.append(belief)
        self.world.judge(belief)
        return belief

    def beliefs_of(self, held: AnyHandle) -> list[Belief]:
        """Return one for each lock of this handle."""
        return [belief for belief in self.beliefs if belief.held in held._parts]

    def saw(self, held: AnyHandle, is_valid: bool, has_waited: bool = False) -> bool:
        """The current task has looked at a handle, and so at all its locks. Return ``is_valid``."""
        for belief in self.beliefs_of(held):
            belief.looks.saw(self.process.current, self.process.scheduler.now, is_valid, has_waited)
        return is_valid

    def judge(self) -> None:
        """Show the rules all handles as they are now. Raises ``Violation``."""
        if self.beliefs:
            for belief in self.beliefs:
                for state in belief.news():
                    self.world.met[state] += 1
                    if state == "resumed" and self.world.is_restored:
                        kind = "term" if belief.name.endswith(b"/leader") else "lock"
                        self.world.met[f"{kind} resumed from a restored table"] += 1
                self.world.on_belief(belief)
            self.beliefs = [belief for belief in self.beliefs if not belief.over]
            for belief in self.beliefs:
                self.world.judge(belief)

    def time_to_resume(self) -> int:
        """Return the µs that it may need to resume its locks at a working node: a lease, and a trip per batch."""
        options, keeper = self.world.cluster.options, self.client._connection.keeper
        trip = 2 * options.nodes * options.links.delay_high + 2 * self.way + self.longest_lag
        return self._timing.lease + trip * (
            1 + max(len(keeper.locks), len(self.beliefs)) // self.world.habits.batch
        )

    def is_catching_up(self) -> bool:
        """True during and just after a stall. A real handle reads the waiting frames before it reports a loss."""
        return self.process.scheduler.now <= self.stopped_until + 2 * self.way

    # -- what the world does to it

    def stop(self, micros: int) -> None:
        """Stop the process for so long. Its tasks that are ready still finish their steps."""
        if not self.process.stopped:
            self.process.stopped, self.stopped_until = True, self.process.scheduler.now + micros
            self.process.scheduler.after(micros, self.process.resume)

    def kill(self) -> None:
        """End the process at once."""
        if self.reports is not None and self.process.alive:
            self.reports.judge()
        if self.channel is not None:
            self.channel.hang_up()
        self.process.end()

    def __str__(self) -> str:
        return f"{'remote ' if self.node is None else ''}program {self.pid} at node {self.home.id}"
