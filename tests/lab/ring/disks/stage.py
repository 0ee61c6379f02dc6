"""The cluster of a seed, and what the faults need from a workload.

FACT-HANG, STATE-HANG  A call ends within ``PATIENCE`` leases while a majority of the nodes and their disks work.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Protocol

from tests.lab.ring.disks.guarantee import Guarantee
from tests.lab.ring.disks.plan import FaultPlan
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.sick_ports import store_of
from tests.lab.ring.trace import Frame
from vsync.testing.evs_views import Violation

PATIENCE = 40  #: Each lost table costs a lease and the keep time, and holders of one lock take turns.


class AnyCall(Protocol):
    """A call of a program."""

    name: str
    outcome: str  #: when it has returned: ``ok``, or the code or class of its exception


class Stage(Plugin, ABC):
    """A subclass has the programs. ``plugins`` are further ones of its own."""

    store: str  #: the one that its programs use
    prefix: str  #: of the names of its rules
    guarantee_type = Guarantee
    final_outcomes: Sequence[str] = ("ok", "no_state_dir")  #: of a probe that need not be repeated

    def __init__(self, plan: FaultPlan, trace: Callable[[str], None] | None, plugins: Sequence[Plugin]) -> None:
        self.plan, self.timing, self._trace = plan, plan.options.timing, trace
        self.rng = Random(f"{self.store}/{plan.options.seed}")
        self.met: Counter[str] = Counter()
        self.calls: dict[Any, Any] = {}  #: those that have not returned, each with its program
        self.steps: Counter[str] = Counter()  #: of the store and the programs, by kind
        self.cluster = SimCluster(options=plan.options, plugins=(self, *plugins), keep_events=1)
        self.guarantee = self.guarantee_type(self.cluster, self.store, self.prefix)
        self.cluster.trace.subscribe(Frame, self._sent)

    def say(self, line: str) -> None:
        """Add a line to the trace."""
        if self._trace is not None:
            self._trace(f"{self.cluster.now * 1000:9.1f} {line}")

    def running(self) -> list[SimNode]:
        """Return the hosts whose daemon runs."""
        return [node for node in self.cluster.nodes.values() if node.up]

    # -- the workload

    @abstractmethod
    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few random calls within some milliseconds."""

    @abstractmethod
    def probe(self, host: SimNode) -> AnyCall:
        """Start a change that needs a quorum of disks."""

    @abstractmethod
    def audit(self, host: SimNode, most: int | None = None) -> None:
        """Start to read again what has been stored: all of it, or the ``most`` recent names with a timeout."""

    @abstractmethod
    def crashes(self, host: SimNode) -> None:
        """This daemon is about to be killed."""

    @abstractmethod
    def do_chores(self, desk: SimNode) -> None:
        """Do what the manual asks of an operator, at this member of a primary view."""

    @abstractmethod
    def forget_removed_hosts(self) -> None:
        """Kill the programs of the hosts that are no longer nodes."""

    @abstractmethod
    def have_disks_all_rows(self) -> bool:
        """True if no disk is behind its node."""

    def check(self) -> None:
        """Compare the nodes. Raises ``Violation``."""

    # -- hooks of the simulator

    def started(self, node: SimNode) -> None:
        """Watch its disk."""
        node.on_store = lambda store, step: self._stored(node, step) if store == self.store else None
        copy = node.copies.get(self.store)
        self.say(f"node {node.id} starts with {copy and copy.stamp}{' and the last release' * node.former}")

    def stopped(self, node: SimNode) -> None:
        """A node without a state directory has lost its copy. One that has never stored any can look the same."""
        self.say(f"node {node.id} has ended")
        guarantee = self.guarantee
        may_matter = node.id > self.plan.options.nodes or guarantee.has_few_voters
        if node.has_state_dir and (guarantee.has_copy(node) or not may_matter):
            self.guarantee.review()
        else:
            self.guarantee.copy_lost()

    def _stored(self, node: SimNode, step: str) -> None:
        self._step(step)

    def _step(self, kind: str) -> None:
        self.steps[kind] += 1

    def _sent(self, event: Frame) -> None:
        self.steps["report"] += store_of(event.frame) == self.store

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
        raise Violation(f"{self.prefix}-HANG", f"{what} has not come within {PATIENCE} leases; waiting: {waiting}")

    def until_step(self) -> None:
        """Stop at a random step of the calls: just after a write, a report or a result, or after any event."""
        rng, scheduler = self.rng, self.cluster.scheduler
        if kind := rng.choice(["begins", "synced", "report", "told", "told", ""]):
            target = self.steps[kind] + rng.randint(1, 6)
            self.wait(0.1, lambda: self.steps[kind] >= target)
        last = scheduler.steps + (rng.choice([0, 0, 1, 2, 4]) if kind else rng.randint(1, 150))
        self.wait(0.1, lambda: scheduler.steps >= last)
