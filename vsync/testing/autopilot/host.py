"""Stands for ``Search``, ``Supervisor`` and ``Disk`` of ``vsync.runtime.seeds``. A real ``Seeker`` decides."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgpack

from vsync.errors import RequestFailed
from vsync.keystore.autopilot import Autopilot
from vsync.keystore.folder import StoredNode
from vsync.management.autopilot import greetings
from vsync.management.autopilot.duties import RESIGN_S
from vsync.management.autopilot.greetings import Greeting
from vsync.management.autopilot.seeker import Answers, Enter, Found, Move, Own, Run, Seeker, Stop, Store, Wait
from vsync.ring.state_record import StateRecord
from vsync.runtime.seeds import search, supervisor
from vsync.testing.autopilot.disk import NodeFiles, SimDisk, identities
from vsync.testing.autopilot.founding_rules import StatedCase, Witnessed
from vsync.testing.autopilot.member import SimMember
from vsync.testing.autopilot.ring import CLUSTER, TERMS, Daemon, Ring
from vsync.testing.autopilot.tasks import Process, Task
from vsync.testing.autopilot.world import World
from vsync.testing.simulator.options import SECOND
from vsync.testing.violation import Violation
from vsync.transport.cluster_key import ClusterKey

__all__ = ["Host"]

_ID_BYTES = 16


class Host:
    """A machine that runs ``vsync up``. It outlives its processes."""

    def __init__(self, world: World, address: str, is_seed: bool, disk: SimDisk | None = None) -> None:
        self.number = next(world.numbers)
        self.half = len(world.hosts) % 2  #: see ``Plan.split_seeds``
        self.address, self.is_seed, self.disk = address, is_seed, disk or SimDisk()
        self.secret: ClusterKey | None = None  #: ``None``: the operator keeps it up to date
        self.seeds: list[str] | None = None  #: its list; it gets one at its first start, unless it uses DNS
        self.leaves_on_stop = world.rng.random() < world.plan.leave_on_stop
        self.is_outdated = bool(world.plan.outdated) and world.rng.random() < world.plan.outdated
        self.member: SimMember | None = None  #: while its node runs
        self.last_ring: Ring | None = None  #: of that node, or of the last one
        self.is_stopping = False
        self.why = ""  #: its search is waiting
        self.alarms: set[str] = set()  #: the addresses of all conflicts that its nodes have shown
        self.has_other_key = False  #: its frames reach only hosts that have it too
        self._aliases: tuple[str, ...] = ()
        self._world = world
        self._process: Process | None = None
        self._seeker: Seeker
        self._listens = False  # on the port of the search
        self._is_changing_node = False
        self._witnessed: dict[str, Witnessed | None] = {}  # by seed: what was true when it answered last
        world.hosts[self.number] = world.at[address] = self

    def __str__(self) -> str:
        return f"host {self.number} at {self.address} {tuple(self.disk.identity or ())}"

    @property
    def is_on(self) -> bool:
        return self._process is not None

    @property
    def _secret(self) -> ClusterKey:
        return self.secret or self._world.secret

    @property
    def _own(self) -> Own:
        plan = self._world.plan
        autopilot = Autopilot(self._secret, plan.expect, plan.remove_after // 1000, voters=plan.voters)
        return Own(
            CLUSTER, TERMS, f"h{self.number % 5}", (self.address,), autopilot, self._aliases
        )  # names may be equal

    # -- what the world does to it -----------------------------------------------------------

    def start(self) -> None:
        world = self._world
        if self.is_on or self.number not in world.hosts:
            return
        world.trace(self, "starts")
        self.disk.has_history |= self.disk.stored is not None
        if self.seeds is None and not world.plan.dns:
            self.seeds = world.draw_seeds(self)
        self._seeker = Seeker(
            self.disk.pledge, self.disk.stored, lambda: world.rng.randbytes(_ID_BYTES), world.new_store
        )
        self._process = Process(world.scheduler)
        self._process.spawn(self._supervise())

    def kill(self) -> None:
        if self._process is not None:
            self._world.trace(self, "exits")
            self._process.is_alive = False
        self._process, self._listens, self.is_stopping, self._is_changing_node = None, False, False, False
        if self.member is not None:
            self.member.daemon.crash()

    def stop(self) -> None:
        """Stop gracefully."""
        if self._process is not None and not self.is_stopping:
            self.is_stopping = True
            self._process.spawn(self._leave(self._process))

    def node_has_ended(self) -> None:
        assert self.member is not None
        self.member.is_alive, self.member = False, None
        if self.is_on and not self._is_changing_node:
            has_crashed = not self.is_stopping
            self.kill()
            if has_crashed:
                self._restart_soon()

    def hello(self, keys: Sequence[ClusterKey], question: Mapping[str, Any]) -> Greeting:
        """Answer a caller that has these join secrets. Raises ``RequestFailed``."""
        if self.member is not None:
            greeting = self.member.hello(keys, question)
            self.alarms.update(question.get("conflict", ())[:1])
            return greeting
        if not self._listens or self._secret not in keys:
            raise RequestFailed("unreachable", "the connection was refused")
        return self._greeting()

    def _greeting(self) -> Greeting:
        greeting = self._seeker.greeting(self._own)
        self._world.rules.greets(self.disk, greeting)
        return greeting

    # -- the supervisor ----------------------------------------------------------------------

    def _supervise(self) -> Task[None]:
        assert self._process is not None
        while True:
            yield from self._find_node()
            yield self._world.call_time()
            member = self._launch()
            yield from self._watch(member)
            self._world.rules.stays_out(self.disk, self._is_listed())
            self._world.note(self, "gives up its running node")
            self._is_changing_node = True
            member.daemon.leave()
            yield from self._process.wait_for(lambda: self.member is None, math.inf)
            self._is_changing_node = False

    def _watch(self, member: SimMember) -> Task[None]:
        """Return when the node has to stop."""
        world, seeker, due = self._world, self._seeker, 0
        while True:
            yield int(supervisor.LOOK_S * SECOND)
            is_primary = member.standing.primary
            if is_primary and world.now < due and not seeker.suspected:
                continue
            due = world.now + int(world.plan.ask * world.rng.uniform(0.7, 1))
            while True:
                seeker.stored = self.disk.stored
                asked = yield from self._round(may_end_early=False)
                seeker.stored = self.disk.stored
                if not isinstance(step := seeker.review(*asked, is_primary), Store):
                    break
                yield from self._carry_out(step)
            if isinstance(step, Stop) and not self.is_stopping:
                return
            self.alarms.update(seeker.conflicts)
            if seeker.conflicts and len(world.rings) == 1 and self._is_listed():
                raise Violation("AUTO-ALARM", f"{self} reports {seeker.conflicts}, but there is only one cluster")

    def _is_listed(self) -> bool:
        """True if the one chain of primary views has this disk's node at this address."""
        stored = self.disk.stored
        if stored is None or stored.own.addresses != (self.address,) or not self._world.ring_of(stored).is_watched:
            return False
        node_list = self._world.ring_of(stored).checkers.quorum.node_list or stored.node_list
        return self.disk.identity in identities(node_list)

    def _launch(self) -> SimMember:
        assert self.disk.stored is not None
        self.last_ring = self._world.ring_of(self.disk.stored)
        daemon = Daemon(self.last_ring, self, self.disk.stored)
        self.last_ring.member_rules.launched(daemon)
        self.member = member = SimMember(daemon)
        daemon.start()
        return member

    def _leave(self, process: Process) -> Task[None]:
        if (member := self.member) is not None:
            if self.leaves_on_stop:
                call = member.spawn(member.resign())
                yield from process.wait_for(lambda: call.is_done, RESIGN_S * SECOND)
                self._world.note(self, "resigns" if call.result else "stays a member")
            if not member.daemon.leaving:
                member.daemon.leave()
            yield from process.wait_for(lambda: not member.is_alive, math.inf)
        self.kill()

    # -- the search --------------------------------------------------------------------------

    def _find_node(self) -> Task[None]:
        self._seeker.pledge, self._seeker.stored = self.disk.pledge, self.disk.stored
        pause = search.SHORTEST_PAUSE_S
        while True:
            self._listens |= self._seeker.stored is None
            step = self._seeker.decide(*(yield from self._round(may_end_early=True)))
            if isinstance(step, Run):
                self._listens = False
                return
            if isinstance(step, Wait | Enter):
                self._world.rules.stays_out(self.disk, self._is_listed())
            if why := step.why if isinstance(step, Wait) else (yield from self._carry_out(step)):
                pause = min(2 * pause, search.LONGEST_PAUSE_S) if why == self.why else search.SHORTEST_PAUSE_S
                if why != self.why:
                    self._world.trace(self, "waits:", why)
                self.why = why
                yield int(pause * self._world.rng.uniform(0.7, 1.3) * SECOND)

    def _round(self, may_end_early: bool) -> Task[tuple[Own, Answers, Answers]]:
        found = self._world.draw_seeds(self) if self.seeds is None else self.seeds
        if self.seeds is None and self._world.plan.dual_stack:  # a wrong lookup may have only one version of a host
            both = [*found, *map(_alias, found)]
            found = [address for address in both if not self._world.happens(self._world.plan.wrong_seeds / 4)]
        self._aliases = (_alias(self.address),) if _alias(self.address) in found else ()
        seeker, own = self._seeker, self._own
        seeds: dict[str, Greeting | str] = {} if found or self.seeds is not None else {"name": "no such name"}
        if self.address in found:
            seeds[self.address] = self._greeting()
        asked = [address for address in found if address != self.address]
        witnessed: dict[str, Witnessed | None] = {}
        answers = yield from self._ask([*asked, *seeker.also_ask()], witnessed, may_end_early)
        witnessed |= {_alias(address): seen for address, seen in witnessed.items()}
        self._witnessed = {address: witnessed.get(address) for address in (asked if found else ["name"])}
        self._witnessed.pop(_alias(self.address), None)
        return own, seeds | {address: answers[address] for address in asked}, answers

    def _ask(
        self, addresses: Iterable[str], witnessed: dict[str, Witnessed | None], may_end_early: bool
    ) -> Task[dict[str, Greeting | str]]:
        """Each host answers at a moment of its own, so the answers of a round are no snapshot."""
        world, seeker, began = self._world, self._seeker, self._world.now
        answers: dict[str, Greeting | str] = {address: f"{address} does not respond" for address in addresses}
        keys = seeker.trusted(self._secret)
        for delay, address in sorted((world.call_time(), address) for address in answers):
            yield began + delay - world.now
            if (host := world.reaches(self, address)) is None or world.happens(world.plan.lost_calls):
                continue
            question = _sent(seeker.question(self._own, address))
            with suppress(RequestFailed):
                answers[address] = greetings.decode(_sent(greetings.encode(host.hello(keys, question))))
                witnessed[address] = Witnessed(host.disk, host.disk.has_history)
            if may_end_early and seeker.is_enough(self._own, answers[address]):
                break
        yield world.call_time()
        return answers

    def _carry_out(self, step: Store | Found | Enter | Move) -> Task[str]:
        world = self._world
        if isinstance(step, Store):
            yield from self._durable_step("before a pledge")
            world.rules.pledges(self.disk, step.pledge, self._witnessed)
            if step.pledge.founding != self.disk.pledge.founding and not step.pledge.former:
                world.note(self, "commits" if step.pledge.founding else "withdraws")
            self.disk.pledge = step.pledge
            yield from self._durable_step("after a pledge")
            self._seeker.pledge = step.pledge
        elif isinstance(step, Found):
            yield from self._become(step.node, is_founder=True)
        elif isinstance(step, Move):
            yield from self._move(step.addresses)
        elif isinstance(reply := (yield from self._enter(step)), bytes):
            yield from self._become(StoredNode.decode(reply), is_founder=False)
        else:
            return reply
        return ""

    def _enter(self, step: Enter) -> Task[bytes | str]:
        world, address = self._world, self._world.rng.choice(step.members)
        yield world.call_time()
        host = world.reaches(self, address)
        if host is None or (member := host.member) is None or world.happens(world.plan.lost_calls):
            return f"{address} does not respond"
        call = member.spawn(member.enter(self._seeker.trusted(self._secret), _sent(step.request), self.disk))
        assert self._process is not None
        yield from self._process.wait_for(lambda: call.is_done or not member.is_alive, search.ENTER_S * SECOND)
        if call.result and (world.reaches(self, address) is not host or world.happens(world.plan.lost_calls)):
            world.note(self, "loses the reply to enter")
            return "the reply was lost"
        return call.result or f"{address} has not admitted this host: {call.error}"

    def _become(self, stored: StoredNode, is_founder: bool) -> Task[None]:
        """The steps of ``Disk.write_node``."""
        disk, world = self.disk, self._world
        yield from self._durable_step("before a node")
        disk.stored = None
        yield from self._durable_step("inside a node")
        disk.files = NodeFiles()
        if is_founder and (settings := stored.node_list.settings):
            disk.files = NodeFiles(None, [[settings.timing.lease, 0]], settings.timing.keep)
        yield from self._durable_step("inside a node")
        if is_founder:
            world.rules.founds(disk, stored, self._witnessed, world.plan.expect)
        disk.stored, disk.is_copy = stored, False
        world.ring_of(stored)
        world.note(self, "becomes a founder" if is_founder else "joins")
        yield from self._durable_step("after a node")
        self._seeker.stored, disk.has_history = stored, True

    def _move(self, addresses: tuple[str, ...]) -> Task[None]:
        """The steps of ``write_moves``."""
        disk, world, stored = self.disk, self._world, self.disk.stored
        assert stored is not None
        world.rules.moves(self._witnessed, world.plan.expect)
        if disk.is_copy or any(host.disk.is_copy for host in world.hosts.values()):
            raise StatedCase("a clone of the only node has only itself as a seed")
        moves = {stored.node: addresses}
        world.ring_of(stored).checkers.quorum.addresses_are_rewritten = True
        if disk.files.record is not None:
            disk.files.record = StateRecord.decode(disk.files.record).moved(moves).encode()
        yield from self._durable_step("inside a move")
        self._seeker.stored = disk.stored = stored._replace(node_list=stored.node_list.moved(moves))
        world.note(self, "moves the only node")

    def _durable_step(self, place: str) -> Task[None]:
        """The process may crash here, and then its thread is never resumed."""
        if self._world.happens(self._world.plan.step_faults) and not self._world.is_gentle:
            self._world.note(self, f"crash {place}")
            self.kill()
            self._restart_soon()
        self._world.on_step()
        yield self._world.call_time() // 4

    def _restart_soon(self) -> None:
        self._world.scheduler.sometime(self._world.rng, SECOND // 3, self.start)


def _alias(address: str) -> str:
    """Return the IPv6 address of the same host, at which nothing listens."""
    host, _, port = address.rpartition(":")
    return f"[fd00::{host}]:{port}"


def _sent(message: Mapping[str, Any]) -> dict[str, Any]:
    received: dict[str, Any] = msgpack.unpackb(msgpack.packb(message), use_list=False)
    return received
