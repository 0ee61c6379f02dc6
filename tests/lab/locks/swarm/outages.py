"""Plays outages that outlast the time of locks, while rivals and operators come for some of them.

Each outage has new holders, which have had time to get their tickets.
"""

from __future__ import annotations

from collections.abc import Callable

from dlm.protocol import restart_limits
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.channels import RemoteChannel
from tests.lab.locks.programs.incidents import Incidents
from tests.lab.locks.programs.late.blocks import Working
from tests.lab.locks.programs.late.holders import Outlasting
from tests.lab.locks.programs.late.stored import Storing
from tests.lab.locks.programs.late.tasks import VISITS, Judges, Visitor
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.swarm.episodes import Episodes, Steps
from tests.lab.locks.swarm.plan import LEASE, TOKEN, Plan
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.lab.ring.simulator.host import SESSION, SimNode

_PROGRAMS = 2  #: with holders, for each outage
_HOLDERS = 3  #: in each of them
_STYLES = (*((Working, each) for each in Working.STYLES), *((Storing, each) for each in Storing.STYLES))


class Outages(Episodes):
    """Each word of ``Plan.outages`` is the end of the name of a method: ``"stall"`` is ``_outage_stall``."""

    def __init__(self, plan: Plan, world: Programs, incidents: Incidents, judges: Judges) -> None:
        super().__init__(plan, world, incidents)
        self.running, self._judges = True, judges
        self._holders: list[Outlasting] = []
        self._names = 0

    def _play(self) -> Steps:
        rng = self._rng
        yield from self._recovery()
        for word in self._plan.outages:
            node = rng.choice(self._nodes)
            self._start_holders(node, are_remote=word in ("freeze", "cut"))
            yield rng.choice([LEASE // 3, *[7 * LEASE // 4] * 5])
            if rng.random() < 0.25:
                yield from self._change_answer()
            yield from getattr(self, "_outage_" + word)(node)
            self._cluster.heal()
            for task in self._holders:
                task.has_met_outage = True
            yield from self._recovery()
            yield rng.choice([LEASE // 2, 3 * LEASE // 2])
            for task in self._holders:
                task.is_done = rng.random() < 0.7
            if self._plan.mixed and self._nodes[-1].former and rng.random() < 0.6:
                yield from self._upgrade(self._nodes[-1])
        if self._rng.random() < 0.3:
            yield from self._crash_after_restart(self._rng.choice(self._nodes))

    def _crash_after_restart(self, node: SimNode) -> Steps:
        """A node falls silent while it takes the keep time from the locks that its programs have resumed."""
        self._start_holders(node, are_remote=False)
        yield 7 * LEASE // 4
        yield from self._stop(node)
        node.start()
        frames_left = self._rng.randint(1, 3)

        def is_lost(source: int, destination: int, frame: bytes) -> bool:
            nonlocal frames_left
            if source != node.id or not node.up:
                return False
            if frame[TYPE_AT] in MESSAGE_FRAMES and self._world.doors[node.id].locker.sessions.tickets:
                frames_left -= 1
            return frames_left < 0

        self._cluster.network.drop = is_lost
        yield from self._at_most(2 * LEASE, lambda: frames_left < 0)
        self._world.met["crash while keep times are taken away"] += frames_left < 0
        node.crash()
        for task in self._holders:
            task.has_met_outage = True
        yield from self._recovery()
        yield LEASE

    def _start_holders(self, node: SimNode, are_remote: bool) -> None:
        rng, world = self._rng, self._world
        for _ in range(_PROGRAMS):
            program = world.start(node, remote=are_remote or rng.random() < 0.15)
            program.roams &= rng.random() < 0.5
            program.client._connection.is_embedded = program.node is not None and program.pid % 5 == 0
            for _ in range(_HOLDERS):
                self._names += 1
                space, name = rng.choice(self._plan.spaces), b"long%d" % self._names
                kind, style = rng.choice(_STYLES)
                self._holders.append(kind(program, self._judges, style, space, name))
                world.add_task(self._holders[-1])

    def _programs(self) -> list[Program]:
        """Return those of the latest holders."""
        return list(dict.fromkeys(task.program for task in self._holders[-_PROGRAMS * _HOLDERS :]))

    def _length(self) -> int:
        """Draw the duration of an outage: mostly such that kept locks are overdue for a lease or two."""
        overdue = self._keep + 3 * LEASE // 2
        lengths = [self._rng.randint(LEASE, overdue), *[overdue + self._rng.randint(LEASE, 2 * LEASE)] * 6]
        return self._rng.choice([*lengths, overdue + restart_limits.OVERDUE_US + 2 * LEASE])

    # -- what happens meanwhile

    def _meanwhile(self, length: int, away: SimNode | None = None) -> Steps:
        """Let visitors come, most of them late. The operator may change an option, or restart a node."""
        rng, end = self._rng, self._cluster.scheduler.now + length
        others = [node for node in self._nodes if node is not away]
        wanted = [belief for program in self._programs() for belief in program.beliefs]
        for belief in rng.sample(wanted, min(rng.choice([0, 1, 2, 3]), len(wanted))):
            delay = rng.choice([rng.randint(1, length), max(length - rng.randint(LEASE // 4, LEASE), 1)])
            self._cluster.scheduler.after(delay, self._visit, belief, rng.choice(others), rng.choice(VISITS))
        for style, delay in (("wait", LEASE // 4), ("break", length - LEASE // 2)):  # these need their moment
            if wanted and self._rng.random() < 0.3:
                belief, node = self._rng.choice(wanted), self._rng.choice(others)
                self._cluster.scheduler.after(delay, self._visit, belief, node, style)
        yield rng.randint(1, length // 2)
        if rng.random() < 0.1:
            yield from self._change_answer()
        yield max(end - self._cluster.scheduler.now, 1)
        if wanted and rng.random() < 0.1:
            yield from self._grant_in_secret(rng.choice(wanted), rng.choice(others))

    def _visit(self, belief: Belief, node: SimNode, style: str) -> None:
        if node.up and not self._world.over:
            space, name = belief.held.space, belief.held.name
            self._world.add_task(Visitor(self._world.start(node), self._judges, style, space, name))

    def _visit_at_joiner(self, node: SimNode, wanted: list[Belief]) -> Steps:
        """The holders stay away while a node starts, and tries for their names arrive there."""
        node.start()
        yield from self._at_most(2 * LEASE, lambda: node.up and self._world.doors[node.id].locker.replica.open)
        for belief in self._rng.sample(wanted, min(2, len(wanted))):
            self._world.met["visit at a node that has just joined"] += 1
            self._visit(belief, node, self._rng.choice(["try", "try", "try", "look"]))
        yield LEASE // 2

    def _grant_in_secret(self, belief: Belief, node: SimNode) -> Steps:
        """The messages of a node are lost while its tokens arrive, so it alone sees what its visitor does."""
        self._world.met["visit at a node that nobody hears"] += 1
        self._cluster.network.drop = lambda src, dst, frame: src == node.id and frame[TYPE_AT] in MESSAGE_FRAMES
        self._visit(belief, node, "try")
        yield TOKEN // 2
        node.crash()
        self._cluster.network.drop = None

    def _change_answer(self) -> Steps:
        """Mostly the lockspace ends up stable, so that only its past speaks against a late RESUME."""
        space = self._rng.choice(self._plan.spaces)
        for answer in self._rng.choice([["delivery", "stable"], ["delivery", "stable"], ["stable"], ["delivery"]]):
            for door in [door for door in self._world.doors.values() if door.serves()][:1]:
                self._world.met[f"answer set to {answer}"] += 1
                door.node.request(SESSION, 0, "dlm", "space_set", {"space": space, "answer": answer})
            yield TOKEN // 2

    def _upgrade(self, node: SimNode) -> Steps:
        yield from self._stop(node)
        node.former = False
        self._world.met["node upgraded"] += 1
        yield from self._recovery()

    # -- outages

    def _outage_stall(self, node: SimNode) -> Steps:
        node.pause()
        yield from self._meanwhile(self._length(), node)
        node.resume()

    def _outage_stall_all(self, node: SimNode) -> Steps:
        """No node can evict another, so the local sessions survive with their locks."""
        for each in self._nodes:
            each.pause()
        yield self._length()
        for each in self._nodes:
            each.resume()

    def _outage_partition(self, node: SimNode) -> Steps:
        self._cluster.partition([node.id], [other.id for other in self._others(node)])
        yield from self._meanwhile(self._length(), node)

    def _outage_crash(self, node: SimNode) -> Steps:
        node.crash()
        yield from self._meanwhile(self._length(), node)

    def _outage_crash_majority(self, node: SimNode) -> Steps:
        """The others get the table from the last node, which may run the last release."""
        for each in self._nodes[:-1]:
            each.crash()
        yield self._length()

    def _outage_stop(self, node: SimNode) -> Steps:
        yield from self._stop(node)
        yield from self._meanwhile(self._length(), node)

    def _outage_reboot(self, node: SimNode) -> Steps:
        """The programs die with their host, whose next programs want the same names."""
        wanted = [belief for program in self._programs() for belief in program.beliefs]
        node.crash()
        self._world.switched_off(node)
        yield self._length()
        yield from self._visit_at_joiner(node, wanted)

    def _outage_freeze(self, node: SimNode) -> Steps:
        yield from self._keep_away(node, lambda program, length: program.stop(length))

    def _outage_cut(self, node: SimNode) -> Steps:
        def cut(program: Program, length: int) -> None:
            program.unreachable_until = self._cluster.scheduler.now + length
            if isinstance(channel := program.channel, RemoteChannel):
                channel.cut = True
                self._cluster.scheduler.after(length, channel.mend)

        yield from self._keep_away(node, cut)

    def _keep_away(self, node: SimNode, begin: Callable[[Program, int], None]) -> Steps:
        """A remote session outlasts the silence of its program by two leases."""
        length, restarts = self._length() + 2 * LEASE, self._rng.random() < 0.3
        wanted = [belief for program in self._programs() for belief in program.beliefs]
        for program in self._programs():
            begin(program, length + 2 * LEASE * restarts)
        yield from self._meanwhile(length)
        if restarts:
            yield from self._stop(node := self._rng.choice(self._nodes))
            yield from self._visit_at_joiner(node, wanted)

    def _outage_full_stop(self, node: SimNode) -> Steps:
        for each in self._nodes:
            each.leave()
        yield from self._until(lambda: not any(each.up for each in self._nodes), "all nodes to stop")
        yield self._length()
