"""The episodes that only facts have.

FACT-DELAY   A minority of bad disks delays no call, and a majority of them delays no ordinary lock.
FACT-FALSE   No addition succeeds while a majority of the disks cannot write.
FACT-SILENT  Ordinary locks cause no write of a store, and no report.
"""

from __future__ import annotations

from tests.lab.locks.facts.calls import Call
from tests.lab.locks.facts.disk_episodes import DiskEpisodes
from tests.lab.locks.facts.world import Way, World
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import FULL, HUNG
from vsync.testing.evs_views import Violation

PROMPT = 0.25  #: leases within which a call ends that nothing delays; each timer that repairs something is longer


class Episodes(DiskEpisodes):
    """Each public method without arguments is an episode of ``plan.EPISODES``."""

    world: World

    # -- what must not happen in a calm cluster

    def _calm_down(self) -> bool:
        """Return True if nothing is under way, and no lost frame can delay a call."""
        self._regroup()
        self.world.insist("the end of all calls", lambda: not self.world.calls, self.help_out)
        for host in self.hosts:
            self._prompt(Call.lock, host, is_judged=False)
        return not self.cluster.options.links.loss and not self.world.plan.diskless

    def _prompt(self, way: Way, host: SimNode, is_judged: bool = True) -> None:
        call = self.world.call(way, host, self.world.user)
        if not self.world.wait(PROMPT if is_judged else 8, lambda: call.outcome == "ok") and is_judged:
            raise Violation("FACT-DELAY", f"{call.name} at node {host.id}: {call.outcome or 'no result'}")

    def probe_disks(self) -> None:
        """First a minority of the disks is bad, then a majority."""
        if not self._calm_down() or "policy" in self.guarantee.gaps:
            return
        good, fault = self.majority(), self.rng.choice([HUNG, FULL])
        self.spoil(self.others(good), self.rng.choice(["", fault]))
        for host in self.hosts:
            self._prompt(Call.probe, host)
        self.spoil(good, fault)
        probe = self.world.call(Call.probe, self.hosts[0], self.world.user)
        for host in self.hosts:
            self.world.wait(0.3)
            self._prompt(Call.lock, host)
        if probe.outcome == "ok":
            raise Violation("FACT-FALSE", f"{probe.name} was changed although a majority of the disks is {fault}")
        self.world.met["bad disks judged"] += 1

    def probe_silence(self) -> None:
        """Only ordinary locks are used."""
        if not self._calm_down():
            return
        steps = self.world.steps
        self.world.wait(0.5)
        before = steps["begins"], steps["report"]
        for host in 2 * self.hosts:
            self._prompt(Call.lock, host)
        self.world.wait(1)
        if (after := (steps["begins"], steps["report"])) != before:
            raise Violation("FACT-SILENT", f"the numbers of writes and reports have risen from {before} to {after}")
        self.world.met["silence judged"] += 1

    # -- sequences that independent faults seldom give

    def cut_short(self) -> None:
        """The power fails while a job's record is being written, and returns within the job's keep time."""
        self.mend()
        world, begun = self.world, self.world.met["job began"]
        world.facts.round += 1
        world.call(Call.job, self.hosts[0], world.user)
        world.wait(1, lambda: world.met["job began"] > begun)
        self.spoil(self.hosts, self.rng.choice([HUNG, FULL]))
        world.wait(self.rng.uniform(0, 0.05))
        self._restart_all(self.rng.choice([self.hosts, self.majority()]))

    def abandon(self) -> None:
        """The power fails while a program holds a kept lock. Its node stays away, and a rival waits at another."""
        self.mend()
        home, *rest = self.hosts
        self.world.call(Call.hold_long, home, self.world.user)
        self.world.wait(0.3)
        for host in rest[:2]:
            self.world.call(Call.hold, host, self.world.user)
        self._restart_all(rest)
