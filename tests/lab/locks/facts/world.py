"""The cluster of a seed with its programs, and the means by which episodes start calls."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from dlm.node.service import DlmService
from dlm.table.copies.stored_facts import STORE
from tests.lab.locks.facts.calls import Call, Facts
from tests.lab.locks.facts.last_copies import LastCopies
from tests.lab.locks.facts.plan import Plan
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.programs.plugin import USERS, Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.rules import FenceRules, HolderRules, TableRules, ValueRules
from tests.lab.ring.disks.stage import Stage
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import SetAside
from vsync.flows.flow import Flow
from vsync.service import Service
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted
from vsync.types.views import ClusterConfig

OPERATOR = 0  #: the user
Way = Callable[[Call], Flow[None]]


class World(Stage):
    """Each host has a program of one of two users, and one of the operator."""

    store, prefix = STORE, "FACT"
    plan: Plan

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        rules = HolderRules(), FenceRules(), ValueRules()
        self.programs = Programs(Habits(0, 1, remote=plan.remote), *rules, lambda key: None)
        self.lockers: dict[int, DlmService] = {}
        self._by_host: dict[tuple[SimNode | None, int], Program] = {}
        self._tables = TableRules()
        self._chore: Call | None = None
        super().__init__(plan, trace, [self.programs])
        self.facts = Facts(self.guarantee, self.met, plan.quota)
        self.user = OPERATOR if plan.quota else USERS[0]  #: of the calls that an episode needs to succeed
        self.facts.on_told, self.facts.trace = lambda: self._step("told"), self.say
        self._last_copies = LastCopies(self.cluster, self.facts.sums)
        self.cluster.trace.subscribe(Noted, self._noted)

    # -- hooks of the simulator

    def services(self, config: ClusterConfig) -> Sequence[Service]:
        """Return the lock manager of a node that starts."""
        self.lockers[config.node] = DlmService(replace(config, sections={"remote": {}} if self.plan.remote else {}))
        return (self.lockers[config.node],)

    def started(self, node: SimNode) -> None:
        """Faults may have changed its disk."""
        super().started(node)
        node.on_give_up = partial(self._given_up, node)
        self._last_copies.note(node)

    def _stored(self, node: SimNode, step: str) -> None:
        super()._stored(node, step)
        if step == "synced":
            self._judge_loss(f"node {node.id} overwrites", self._last_copies.note(node))

    def _given_up(self, node: SimNode, file: SetAside) -> None:
        if file.store == STORE:
            self.met["file given up"] += 1
            self._judge_loss(f"node {node.id} deletes", file.copy.rows)

    def _judge_loss(self, what: str, rows: Mapping[bytes, bytes]) -> None:
        if "policy" not in self.guarantee.gaps:
            self._last_copies.check(what, rows)

    def stopped(self, node: SimNode) -> None:
        """Forget its table."""
        self._tables.forget(node.id)
        super().stopped(node)

    def close(self) -> None:
        """End the calls that a violation has left, while the world still exists."""
        self.facts.trace = lambda line: None
        for program in self._by_host.values():
            program.kill()

    def _noted(self, event: Noted) -> None:
        if self._trace is not None and event.name.startswith(("dlm.", "view_installed")):
            self.say(f"{event.who} {event.text()}")
        if event.name == "dlm.diverged":
            raise Violation("TABLE", f"{event.who}: {event.text()}")
        if event.name == "dlm.table_lost":
            self.met["table lost"] += 1

    def check(self) -> None:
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
        if way is Call.install:
            self._install(host, uid, limit)
            return
        self.call(way, None if self.plan.remote and rng.random() < 0.3 else host, uid, limit)

    def _install(self, host: SimNode, owner: int, limit: int | None) -> None:
        """An operator sets a counter, often while its owner changes it."""
        name = f"c{self.guarantee.era}.{owner}.{self.rng.choice(['x', 'set.x'])}"
        if self.rng.random() < 0.7:
            elsewhere = self.rng.choice(self.running() or [host])
            self.call(self.rng.choice([Call.add, Call.add_slowly]), elsewhere, owner, limit, name)
        self.call(partial(Call.install, owner=owner), host, OPERATOR, limit, name)

    def audit(self, host: SimNode, most: int | None = None) -> None:
        """Read the facts of this era again: all of them, or the ``most`` recent that are no lockspaces."""
        audits = [(name, *each[1:]) for name, each in self.facts.audits.items() if each[0] == self.guarantee.era]
        chosen = audits if most is None else [each for each in audits if each[2] is not Call.audit_space][-most:]
        for name, uid, way in chosen:
            self.call(way, host, uid, None if most is None else 8 * self.timing.lease, name)

    def probe(self, host: SimNode) -> Call:
        """Add to a counter."""
        return self.call(Call.probe, host, self.user)

    def crashes(self, host: SimNode) -> None:
        """Its programs survive."""
        self.facts.crashes(host)

    def do_chores(self, desk: SimNode) -> None:
        """Accept a loss that a program has reported, or report recoveries."""
        if self._chore in self.calls:
            return
        if self.guarantee.is_reported:
            self.guarantee.is_reported = False
            self._chore = self.call(Call.accept_loss, desk, OPERATOR, 4 * self.timing.lease)
        elif "recover" in self.plan.calls:
            self._chore = self.call(Call.report_recoveries, desk, OPERATOR, 4 * self.timing.lease)

    def forget_removed_hosts(self) -> None:
        """Kill the programs of the hosts that are no longer nodes."""
        for call, program in list(self.calls.items()):
            if program.home is not self.cluster.nodes.get(program.home.id) and program.node is not None:
                program.kill()
                self._by_host.pop((program.node, program.uid), None)
                self.guarantee.close_gap(call)
                del self.calls[call]
