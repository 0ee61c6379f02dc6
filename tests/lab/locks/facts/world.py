"""The cluster of a seed with its programs, and the means by which episodes start calls and wait.

FACT-HANG  A call ends within ``PATIENCE`` leases while a majority of the nodes and their disks work.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from dlm.node.service import DlmService
from dlm.replication.stored_facts import STORE
from dlm.session.flows import Flow
from tests.lab.locks.facts.calls import Call, Facts
from tests.lab.locks.facts.guarantee import Guarantee
from tests.lab.locks.facts.plan import Plan
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.plugin import USERS, Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.rules import FenceRules, HolderRules, TableRules, ValueRules
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.sick_ports import store_of
from tests.lab.ring.trace import Frame
from vsync.service import Service
from vsync.testing.events import Noted
from vsync.testing.violation import Violation
from vsync.types import ClusterConfig

PATIENCE = 40  #: Each lost table costs a lease and the keep time, and holders of one lock take turns.
OPERATOR = 0  #: the user
Way = Callable[[Call], Flow[None]]


class World(Plugin):
    """Each host has a program of one of two users, and one of the operator."""

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        self.plan, self.timing, self._trace = plan, plan.options.timing, trace
        self.rng = Random(f"facts/{plan.options.seed}")
        rules = HolderRules(), FenceRules(), ValueRules()
        self.programs = Programs(Habits(0, 1, remote=plan.remote), *rules, lambda key: None)
        self.met: Counter[str] = Counter()
        self.calls: dict[Call, Program] = {}  #: those that have not ended
        self.steps: Counter[str] = Counter()  #: of the stores and the programs, by kind
        self.lockers: dict[int, DlmService] = {}
        self._by_host: dict[tuple[SimNode | None, int], Program] = {}
        self._tables = TableRules()
        self.cluster = SimCluster(options=plan.options, plugins=(self, self.programs), keep_events=1)
        self.guarantee = Guarantee(self.cluster)
        self.facts = Facts(self.guarantee, self.met)
        self.facts.on_told, self.facts.trace = lambda: self._step("told"), self.say
        self.cluster.trace.subscribe(Noted, self._noted)
        self.cluster.trace.subscribe(Frame, self._sent)

    def say(self, line: str) -> None:
        """Add a line to the trace."""
        if self._trace is not None:
            self._trace(f"{self.cluster.now * 1000:9.1f} {line}")

    # -- hooks of the simulator

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Return the lock manager of a node that starts."""
        self.lockers[config.node] = DlmService(replace(config, sections={"remote": {}} if self.plan.remote else {}))
        return (self.lockers[config.node],)

    def started(self, node: SimNode) -> None:
        """Watch its disk."""
        node.on_store = lambda store, step: self._step(step) if store == STORE else None
        stamps = [each.stamp for each in node.copies.values()]
        self.say(f"node {node.id} starts with {'0.6.0' if node.former else stamps}")

    def stopped(self, node: SimNode) -> None:
        """A node without a state directory has lost its copy."""
        self.say(f"node {node.id} has ended")
        self._tables.forget(node.id)
        if node.has_state_dir:
            self.guarantee.review()
        else:
            self.guarantee.copy_lost()

    def close(self) -> None:
        """End the calls that a violation has left, while the world still exists."""
        self.facts.trace = lambda line: None
        for program in self._by_host.values():
            program.kill()

    def _step(self, kind: str) -> None:
        self.steps[kind] += 1

    def _sent(self, event: Frame) -> None:
        self.steps["report"] += store_of(event.frame) == STORE

    def _noted(self, event: Noted) -> None:
        if self._trace is not None and event.name.startswith(("dlm.", "view_installed")):
            self.say(f"{event.who} {event.text()}")
        if event.name == "dlm.diverged":
            raise Violation("TABLE", f"{event.who}: {event.text()}")
        if event.name == "dlm.table_lost":
            self.met["table lost"] += 1

    def compare_tables(self) -> None:
        """Check that tables at the same position are equal, and that their rows are right. Raises ``Violation``."""
        for node in self.running():
            locker = self.lockers[node.id]
            if locker.replica.open and not locker.replica.backlog.busy:
                self._tables.check(node.id, locker)
                self._tables.invariants(node.id, locker)

    def have_disks_all_rows(self) -> bool:
        """True if each disk has exactly the rows of its node's table."""
        disks = [node for node in self.running() if node.has_state_dir]
        return all(node.copies[STORE].rows == self.lockers[node.id].table.facts.rows for node in disks)

    # -- calls

    def running(self) -> list[SimNode]:
        """Return the hosts whose daemon runs."""
        return [node for node in self.cluster.nodes.values() if node.up]

    def call(self, way: Way, host: SimNode | None, uid: int, limit: int | None = None, name: str = "") -> Call:
        """Start a call at a host, or in a remote program."""
        if (host, uid) not in self._by_host:
            home = host or next(iter(self.cluster.nodes.values()))
            self._by_host[host, uid] = self.programs.start(home, remote=host is None, uid=uid)
        program = self._by_host[host, uid]
        call = Call(self.facts, program, self.rng)
        call.name, self.calls[call] = name, program

        async def make() -> None:
            await call.make(way, limit)
            del self.calls[call]

        program.process.spawn(make)
        return call

    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few random calls within some milliseconds."""
        self.facts.round += self.rng.random() < 0.6
        for _ in range(self.rng.randint(2, 6)):
            self.cluster.scheduler.after(self.rng.randint(0, 8_000), self._random_call, hosts)

    def _random_call(self, hosts: Sequence[SimNode]) -> None:
        rng, host = self.rng, self.rng.choice(hosts or self.running() or list(self.cluster.nodes.values()))
        way = getattr(Call, rng.choice(self.plan.calls))
        limit = rng.choice([rng.randint(1, 5_000), self.timing.lease, *[8 * self.timing.lease] * 4, None, None])
        uid = USERS[rng.random() < 0.25]
        self.call(way, None if self.plan.remote and rng.random() < 0.3 else host, uid, limit)

    def audit(self, host: SimNode, most: int | None = None) -> None:
        """Read the facts of this era again: all of them, or the ``most`` recent that are no lockspaces."""
        audits = [(name, *each[1:]) for name, each in self.facts.audits.items() if each[0] == self.guarantee.era]
        chosen = audits if most is None else [each for each in audits if each[2] is not Call.audit_space][-most:]
        for name, uid, way in chosen:
            self.call(way, host, uid, None if most is None else 8 * self.timing.lease, name)

    def forget_removed_hosts(self) -> None:
        """Kill the programs of the hosts that are no longer nodes."""
        for call, program in list(self.calls.items()):
            if program.home is not self.cluster.nodes.get(program.home.id) and program.node is not None:
                program.kill()
                self._by_host.pop((program.node, program.uid), None)
                self.guarantee.close_gap(call)
                del self.calls[call]

    # -- waiting

    def wait(self, leases: float, is_done: Callable[[], object] = bool) -> bool:
        """Let at most so many leases pass. Return whether ``is_done()`` has become true."""
        scheduler = self.cluster.scheduler
        until = scheduler.now + int(leases * self.timing.lease)
        while not is_done():
            if not scheduler.step(until):
                return False
        return True

    def insist(self, what: str, is_done: Callable[[], object], help_out: Callable[[], None] = lambda: None) -> None:
        """Wait for something that must happen, while an operator does what is needed. Raises ``Violation``."""
        for _ in range(PATIENCE):
            if self.wait(1, is_done):
                return
            help_out()
        waiting = ", ".join(f"{program}: {call.name}" for call, program in self.calls.items())
        raise Violation("FACT-HANG", f"{what} has not come within {PATIENCE} leases; under way: {waiting}")

    def until_step(self) -> None:
        """Stop at a random step of the calls: just after a write, a report or a result, or after any event."""
        rng, scheduler = self.rng, self.cluster.scheduler
        if kind := rng.choice(["begins", "synced", "report", "told", "told", ""]):
            target = self.steps[kind] + rng.randint(1, 6)
            self.wait(0.1, lambda: self.steps[kind] >= target)
        last = scheduler.steps + (rng.choice([0, 0, 1, 2, 4]) if kind else rng.randint(1, 150))
        self.wait(0.1, lambda: scheduler.steps >= last)
