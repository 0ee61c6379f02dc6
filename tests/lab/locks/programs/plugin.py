"""The plug-in that starts programs on the hosts of a simulated cluster, and carries their frames."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from random import Random
from typing import Any

from dlm.client.session.handle import LockHandle
from dlm.client.session.loss_log import forget_unwritten, keep_off_stderr
from dlm.node.service import DlmService
from dlm.types.locks import Mode
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.calls import RandomCalls
from tests.lab.locks.programs.door import Door
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.handshakes import ClientPort
from tests.lab.locks.programs.lasting import Counting, Hanging, Holding
from tests.lab.locks.programs.periodic import ConfirmedRuns, Periodic
from tests.lab.locks.programs.program import Program
from tests.lab.locks.rules import FenceRules, HolderRules, ValueRules
from tests.lab.locks.table_watch import Entered
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin

FIRST_NUMBER = 1 << 24  #: of sessions and processes: above those of all other clients
USERS = (1000, 1001)


class Programs(Plugin):
    """The programs of one run. They share the rules with the other clients of ``LockPlugin``.

    ``takes_orphans(key)`` is called before a program adopts or breaks a lock, which may be another client's orphan.
    """

    def __init__(
        self,
        habits: Habits,
        holders: HolderRules,
        fences: FenceRules,
        values: ValueRules,
        takes_orphans: Callable[[bytes], None],
    ) -> None:
        keep_off_stderr()
        forget_unwritten()
        self.habits = habits
        self.holders, self.fences, self.values = holders, fences, values
        self.takes_orphans = takes_orphans
        self.met: Counter[str] = Counter()  #: how often rare things happened, by name
        self.granted = 0
        self.runs = ConfirmedRuns()
        self.is_restored = False  #: the present table was loaded from a file at some time
        self.wants_reports = False  #: new programs register a callback, and the rule REPORT judges it
        self.over = False  #: the faults have ended
        self.doors: dict[int, Door] = {}  #: by node: that of its latest process
        self.ports: dict[int, ClientPort] = {}  #: the same, if handshakes take time
        self.running: dict[Program, list[RandomCalls]] = {}
        self.persistent: list[LockHandle] = []
        self.orphans: list[tuple[SimNode, str, bytes, Mode]] = []  #: what programs may have left
        self.breaking: list[bytes] = []  #: the name of each ``break_lock`` in progress
        self.on_belief: Callable[[Belief], object] = bool  #: called with each handle that may have changed
        self.on_entered: list[Callable[[Entered], None]] = [self.runs.entered]
        self.on_reuse: list[Callable[[Program], None]] = []  #: called when a program takes a lock from its cache
        self._number = FIRST_NUMBER
        self._peopled: list[SimNode] = []

    def new_number(self) -> int:
        """Return a number for a session or a process."""
        self._number += 1
        return self._number

    def judge(self, belief: Belief) -> None:
        """Show the rules a handle that is new or may have changed. Raises ``Violation``."""
        known, belief.fence = belief.fence, belief.held.fence
        if known:
            self.holders.check(belief)
        else:
            self.holders.granted(belief)
        if belief.fence != known:
            self.fences.granted(belief)

    def entered(self, seen: Entered) -> None:
        """A node has entered a primary view. A single node does so before ``started`` is called."""
        for onlooker in self.on_entered:
            onlooker(seen)

    # -- programs

    def start(self, home: SimNode, **traits: Any) -> Program:
        """Start a program that has no task yet; ``traits`` are those of ``Program``."""
        program = Program(self, home, Random(self._rng.random()), **traits)
        self.running[program] = []
        return program

    def replace(self, program: Program) -> None:
        """Kill a program, and start another one soon."""
        program.kill()
        if self.running.pop(program, None):
            self.cluster.scheduler.after(self._rng.randint(1, 50_000), self._appear, program.home)

    def switched_off(self, node: SimNode) -> None:
        """The host is off, with all programs on it."""
        for program in [program for program in self.running if program.node is node]:
            self.replace(program)

    def _appear(self, home: SimNode) -> None:
        habits, chance = self.habits, self._rng.random
        if self.over:
            return
        program = self.start(
            home,
            remote=self.serves_remote and chance() < habits.remote,
            uid=self._rng.choice(USERS) if chance() < habits.other_users else 0,
            lag=habits.late if chance() < 0.5 else 0,
            other_clock=chance() < habits.other_clocks,
        )
        for _ in range(habits.tasks):
            self.add_task(RandomCalls(program))
        if habits.holders:
            self._add_lasting_tasks(program)
        if habits.limited:
            self.add_task(Hanging(program))

    def add_task(self, calls: RandomCalls) -> None:
        """Start a task in its program."""
        self.running[calls.program].append(calls)
        calls.program.process.spawn(calls.run)

    def _add_lasting_tasks(self, program: Program) -> None:
        habits, rng = self.habits, self._rng
        program.roams &= rng.random() >= habits.one_address
        if rng.random() < habits.keeping_clients:
            program.client._connection.keep = True
        is_busy = program.home.id == 1 + self.cluster.options.seed % len(self.cluster.nodes)
        names = range(3 * habits.holders * habits.programs + 2)  # so few that some have a waiter
        for number in rng.sample(names, habits.holders if is_busy else 1):
            self.add_task(Holding(program, b"k%d" % number, leads=number % 6 == 0))
        if rng.random() < habits.counting:
            self.add_task(Counting(program, b"c%d" % rng.randrange(2)))
        if habits.periodic:
            self.add_task(Periodic(program))

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Keep the cluster."""
        self.cluster = cluster
        self.longest_keep = cluster.options.timing.keep  #: of all settings so far
        self.serves_remote = bool(self.habits.remote)
        self._rng = Random(f"programs/{cluster.options.seed}")

    def started(self, node: SimNode) -> None:
        """Let the daemon accept sessions. Programs start with the first daemon of their host, and outlive it."""
        (locker,) = (service for service in node.services if isinstance(service, DlmService))
        self.doors[node.id] = Door(node, locker)
        if self.habits.handshake:
            self.ports[node.id] = ClientPort(self.doors[node.id], self.habits.handshake, self.met)
        locker.graceful_stop.moving_together = self.habits.moving_together
        if node not in self._peopled:
            self._peopled.append(node)
            for _ in range(self.habits.programs):
                self.cluster.scheduler.after(self._rng.randint(1, 5_000), self._appear, node)

    def stopped(self, node: SimNode) -> None:
        """The programs of this daemon will read the end of their connections."""
        if door := self.doors.pop(node.id, None):
            door.close()
        if port := self.ports.pop(node.id, None):
            port.close()

    def lets_leave(self, node: SimNode) -> bool:
        """A daemon leaves when its remote sessions are over."""
        return node.id not in self.doors or self.doors[node.id].lets_leave()

    def may_stand_still(self, node: SimNode) -> bool:
        """Return True if no program relies on this host's clock for a lease."""
        channels = [program.channel for program in self.running if program.node is node and program.channel]
        if any(getattr(channel.end, "deadline", 0) > node.clock() for channel in channels):
            return False
        if any(program.client._connection.keeper.locks for program in self.running if program.node is node):
            return False
        return not (self.running and node.id in self.doors and self.doors[node.id].gives_leases())

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Count the requests that meet a queue."""
        if verb == "move_turn" and (door := self.doors.get(node.id)):
            is_full = len(door.locker.graceful_stop._moving) >= self.habits.moving_together
            self.met["client waits for its turn to move"] += is_full
        elif verb in ("keep", "resume"):
            for keeper in [each.client._connection.keeper for each in self.running if session in each.sessions]:
                batches = keeper.keeps.batches if verb == "keep" else keeper.moves.batches
                self.met[f"{verb.upper()} waits for its batch"] += bool(batches.queue)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Queue a reply for the end of the turn."""
        if session > FIRST_NUMBER and (end := self.doors[node.id].ends.get(session)):
            end.reply(rid, ok, data)

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """Queue a push for the end of the turn."""
        if session > FIRST_NUMBER and (end := self.doors[node.id].ends.get(session)):
            end.push(service, kind, data, {})
            if kind == "kept":
                self.met["kept by the node"] += 1
            if kind in ("lost", "space_lost") and not self.over and self._rng.random() < self.habits.stop_at_loss:
                for program in self.running:
                    if program.channel is not None and program.channel.end is end:
                        program.stop(self._rng.randint(1, 3 * self.cluster.options.timing.lease))

    def carried_out(self, node: SimNode) -> None:
        """End the daemon's turn."""
        if door := self.doors.get(node.id):
            door.end_turn()

    def settle(self, cluster: SimCluster) -> None:
        """Let all programs release their locks. No call is interrupted for that: each must end by itself."""
        self.over = True
        for program, tasks in self.running.items():
            program.lag = 0
            program.process.resume()
            for calls in tasks:
                program.process.spawn(calls.release_all)

    def patience(self, cluster: SimCluster) -> int:
        """A frame that was sent before may still be late, and a cable may still be cut."""
        cut = 6 * cluster.options.longest_lease if self.serves_remote else 0
        kept = 4 * (self.longest_keep + cluster.options.longest_lease) * bool(self.longest_keep)
        # The client's own pauses are not scaled.
        return self.habits.late + cut + kept + 200_000 * bool(self.running)

    def settled(self, cluster: SimCluster) -> str:
        """Return which call has not ended. A program without calls closes its client."""
        if not self.over:
            return ""
        for program, tasks in list(self.running.items()):
            removed = program.node is not None and cluster.nodes.get(program.home.id) is not program.home
            busy = [calls.call or "release()" for calls in tasks if calls.call or calls.held]
            if busy and not removed:
                return f"{program}: {busy[0]} has not ended"
            program.client._connection.closed = True
            if program.channel is not None:
                program.channel.close()
            self.replace(program)
        left = [node for node, door in self.doors.items() if door.ends]
        return f"node {left[0]} has the session of a program that has ended" if left else ""
