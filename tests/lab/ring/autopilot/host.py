"""A simulated machine. Each of its processes runs the real ``Supervisor`` of ``vsync.cluster.seeds``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from tests.lab.ring.autopilot.disk import HostDisk, SimDisk, identities
from tests.lab.ring.autopilot.founding_rules import Round
from tests.lab.ring.autopilot.member import TRANSPORT, SimMember
from tests.lab.ring.autopilot.ring import CLUSTER, Daemon, Ring
from tests.lab.ring.autopilot.runtime import SimPort, SimRuntime
from tests.lab.ring.autopilot.tasks import Killed, Process, Wait
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.options import SECOND
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.seeds.environment import ID_BYTES, HostRuntime
from vsync.cluster.seeds.supervisor import Supervisor
from vsync.config.file import Site
from vsync.errors import NotConnected
from vsync.testing.evs_views import Violation
from vsync.transport.cluster_key import ClusterKey

_SITE = Site(CLUSTER, TRANSPORT)
_NAME, _NO_NAME = "seeds.invalid:7410", "none.invalid:7410"  #: the second one stands for an empty list
_CALLED = 60 * SECOND
_T = TypeVar("_T")


class Host:
    """A machine that runs ``vsync up``. It outlives its processes."""

    def __init__(self, world: World, address: str, is_seed: bool, disk: SimDisk | None = None) -> None:
        self.world, self.number = world, next(world.numbers)
        self.half = len(world.hosts) % 2  #: see ``Plan.split_seeds``
        self.address, self.is_seed, self.disk = address, is_seed, disk or SimDisk()
        self.secret: ClusterKey | None = None  #: ``None``: the operator keeps it up to date
        self.seeds: list[str] | None = None  #: its list; it gets one at its first start, unless it uses DNS
        self.leaves_on_stop = world.rng.random() < world.plan.leave_on_stop
        self.no_vote = False
        self.is_outdated = bool(world.plan.outdated) and world.rng.random() < world.plan.outdated
        self.member: SimMember | None = None  #: while its node runs
        self.port: SimPort | None = None  #: while its search or its node listens
        self.last_ring: Ring | None = None  #: of that node, or of the last one
        self.is_stopping = False
        self.is_changing_node = False
        self.why = ""  #: its search is waiting
        self.alarms: set[str] = set()  #: the addresses of all conflicts that its nodes have shown
        self.has_other_key = False  #: its frames reach only hosts that have it too
        self.deciding_round: Round = {}  #: of the write that is in progress
        self.has_quorum = False  #: its node has one, as its supervisor has last heard
        self.called_at = -_CALLED  #: when such a host has last called its process
        self.was_called_in_time = False  #: before the decision about the write that is in progress
        self._process: Process | None = None
        self._supervisor: Supervisor
        world.hosts[self.number] = world.at[address] = self

    def __str__(self) -> str:
        return f"host {self.number} at {self.address} {tuple(self.disk.identity or ())}"

    @property
    def is_on(self) -> bool:
        return self._process is not None

    @property
    def is_listed(self) -> bool:
        """True if the one chain of primary views has this disk's node at this address."""
        stored = self.disk.stored
        if stored is None or stored.own.addresses != (self.address,) or not self.world.ring_of(stored).is_watched:
            return False
        node_list = self.world.ring_of(stored).checkers.quorum.node_list or stored.node_list
        return self.disk.identity in identities(node_list)

    @property
    def was_called(self) -> bool:
        return self.world.now < self.called_at + _CALLED

    def wishes(self) -> Wishes:
        """Return the options of ``vsync up``. Several hosts may have the same name."""
        plan, secret = self.world.plan, self.secret or self.world.secret
        seeds = (_NAME,) if self.seeds is None else tuple(self.seeds or [_NO_NAME])
        name, remove_after_ms = f"h{self.number % 5}", plan.remove_after // 1000
        options = plan.expect, remove_after_ms, self.leaves_on_stop, name
        return Wishes(seeds, secret, *options, voters=plan.voters, no_vote=self.no_vote)

    # -- what the world does to it -----------------------------------------------------------

    def start(self) -> None:
        world = self.world
        if self.is_on or self.number not in world.hosts:
            return
        world.trace(self, "starts")
        self.disk.has_history |= self.disk.stored is not None
        if self.seeds is None and not world.plan.dns:
            self.seeds = world.draw_seeds(self)
        self.called_at = -_CALLED
        self._process = process = Process(world.scheduler)
        runtime = _HostRuntime(self, process)
        self._supervisor = Supervisor(HostDisk(self), _SITE, runtime.begin_round, self._launch, runtime=runtime)
        self._supervisor.ended.then(partial(world.scheduler.after, 0, self._exit, process, self._supervisor))

    def kill(self) -> None:
        if self._process is not None:
            self.world.trace(self, "exits")
            self._process.end()
        self._process, self.port, self.is_stopping, self.is_changing_node = None, None, False, False
        if self.member is not None:
            self.member.daemon.crash()

    def stop(self) -> None:
        """Stop gracefully."""
        if self.is_on and not self.is_stopping:
            self.world.trace(self, "stops")
            self.is_stopping = True
            self._supervisor.leave()

    # -- what its process does ---------------------------------------------------------------

    def node_has_ended(self) -> None:
        assert self.member is not None
        self.member.end()
        self.member, self.port, self.has_quorum = None, None, False
        if self.is_on and not self.is_changing_node:
            has_crashed = not self.is_stopping
            self.kill()
            if has_crashed:
                self._restart_soon()

    def may_crash(self, place: str) -> None:
        """A write has come to this place."""
        if self.world.happens(self.world.plan.step_faults) and not self.world.is_gentle:
            self.world.note(self, f"crash {place}")
            self.kill()
            self._restart_soon()
            raise Killed

    def waits(self, why: str) -> None:
        """The search does not start a node."""
        self.world.rules.stays_out(self.disk, self.is_listed)
        if why != self.why:
            self.world.trace(self, "waits:", why)
        self.why = why

    def note_alarms(self) -> None:
        """Remember the conflicts that the status of its node shows."""
        if self.member is not None:
            self.alarms.update(row["address"] for row in self.member.management.board.rows())

    def _launch(self) -> Any:
        assert self.disk.stored is not None
        self.last_ring = self.world.ring_of(self.disk.stored)
        daemon = Daemon(self.last_ring, self, self.disk.stored)
        self.last_ring.member_rules.launched(daemon)
        self.member = member = SimMember(daemon)
        daemon.start()
        return member

    def _exit(self, process: Process, supervisor: Supervisor) -> None:
        if supervisor.ended.error is not None:  # the supervisor catches violations too
            raise supervisor.ended.error
        if process.is_alive:
            self.kill()

    def _restart_soon(self) -> None:
        self.world.scheduler.sometime(self.world.rng, SECOND // 3, self.start)


class _HostRuntime(SimRuntime, HostRuntime):
    """It also notes what was true at the seeds of the current round. A ``node`` is a ``SimMember``."""

    def __init__(self, host: Host, process: Process) -> None:
        super().__init__(host, process, lambda verb: self._secret)
        self._secret: ClusterKey
        self._seeds: list[str] = []

    def begin_round(self) -> Wishes:
        """Each round begins by reading the wishes."""
        wishes = self._host.wishes()
        self._secret, self._seeds, self.witnessed = wishes.secret, [], {}
        return wishes

    def new_id(self) -> bytes:
        return self._world.rng.randbytes(ID_BYTES)

    def new_store(self) -> KeyStore:
        return self._world.new_store()

    async def resolve(self, seed: str) -> list[str]:
        world = self._world
        found = world.draw_seeds(self._host) if seed == _NAME else [] if seed == _NO_NAME else [seed]
        if seed == _NAME and world.plan.dual_stack:  # a wrong lookup may have only one version of a host
            found = [
                each for each in (*found, *map(_alias, found)) if not world.happens(world.plan.wrong_seeds / 4)
            ]
        self._seeds += found or [seed]
        return found

    def own_addresses(self, *_: Any) -> tuple[str, ...]:
        return (self._host.address,)

    def aliases(self, own: Sequence[str], names: Iterable[Sequence[str]]) -> tuple[str, ...]:
        return (_alias(own[0]),) if any(_alias(own[0]) in found for found in names) else ()

    async def write(self, job: Callable[[], _T]) -> _T:
        host, world = self._host, self._world
        seen = self.witnessed | {_alias(address): each for address, each in self.witnessed.items()}
        own = host.address, _alias(host.address)
        host.deciding_round = {address: seen.get(address) for address in self._seeds if address not in own}
        host.was_called_in_time = host.was_called
        world.on_step()
        await Wait(world.call_time() // 4)
        result = job()
        world.on_step()
        await Wait(world.call_time() // 4)
        host.disk.has_history |= host.disk.stored is not None
        return result

    async def call(self, address: str, keys: Any, secret_of: Any, verb: str, args: Any, seconds: float) -> Any:
        if verb.startswith("enter"):
            self._world.rules.stays_out(self._host.disk, self._host.is_listed)
        return await super().call(address, keys, secret_of, verb, args, seconds)

    async def ask(self, node: Any, verb: str, args: Mapping[str, Any], seconds: float) -> Any:
        host = self._host
        if verb == "status":
            standing = node.standing
            host.has_quorum = standing.primary
            return {"view": {"primary": standing.primary, "members": [{"id": each} for each in standing.present]}}
        if verb == "conflict" and len(self._world.rings) == 1 and host.is_listed:
            raise Violation("AUTO-ALARM", f"{host} reports {args}, but there is only one cluster")
        command = node.command(verb, args)
        if not await self.wait(lambda: command.is_done or not node.is_alive, seconds, command.ended, node.ended):
            raise TimeoutError
        host.note_alarms()
        if command.result is None:
            raise command.error or NotConnected("the node has stopped")
        return command.result

    async def has_ended(self, node: Any, timeout: float | None) -> bool:
        return await self.wait(lambda: not node.is_alive, timeout, node.ended)

    async def stop(self, node: Any, graceful: bool) -> None:
        """No time passes during a launch, so the supervisor calls this only to search again."""
        host = self._host
        self._world.rules.stays_out(host.disk, host.is_listed)
        self._world.note(host, "gives up its running node")
        host.is_changing_node = True
        node.leave()
        await self.has_ended(node, None)
        host.is_changing_node = False


def _alias(address: str) -> str:
    """Return the IPv6 address of the same host, at which nothing listens."""
    host, _, port = address.rpartition(":")
    return f"[fd00::{host}]:{port}"
