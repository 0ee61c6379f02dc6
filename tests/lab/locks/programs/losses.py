"""The rules that judge what programs lose, and how long they wait.

HELD    A handle stays valid until its release, unless one of the ``excuses`` applies. A suspension is a loss.
        What follows a suspension between two sessions is judged in ``late.suspensions``.
RETURN  A release returns within the keep time and a few leases, even if the quorum does not come back. Only
        one that writes the value block of an ordinary lock waits for the quorum.

Any other call that never returns breaks EVS-E26 at the end of the run.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.lab.locks.health_rules import HealthRules
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.excuses import CLOSED, EXCUSES, EXPIRED, Loss
from tests.lab.locks.programs.incidents import Incidents
from tests.lab.locks.programs.late.overdue import OverdueRule
from tests.lab.locks.programs.late.requests import Requests
from tests.lab.locks.programs.late.suspensions import SuspensionRules
from tests.lab.locks.programs.plugin import Programs
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation

SAMPLES_PER_LEASE = 8
RETURN_LEASES = 3  #: The rest of the last lease, and time to notice that the quorum is gone.


class LossRules(Plugin):
    """HELD and RETURN for all programs of a run. With ``planned`` there are no faults, so nothing is excused."""

    def __init__(self, world: Programs, planned: bool = False, health: HealthRules | None = None) -> None:
        self._world = world
        self._planned = planned
        self._lease = world.cluster.options.timing.lease
        self.incidents = Incidents(world)
        if health is not None:
            self.incidents.healthy_since = health.covered_since
            self.incidents.last_fault = health.last_fault
        self._requests = Requests(world)
        self.suspensions = SuspensionRules(world, self.incidents, self._requests)
        self.overdue = OverdueRule(world, self.incidents, self._requests)
        world.on_belief = self._check_held
        world.on_entered.append(self.incidents.entered)

    def begin(self, cluster: SimCluster) -> None:
        """Start sampling."""
        self._sample()
        for rules in (self._requests, self.suspensions, self.overdue) if cluster.options.timing.keep else ():
            cluster.add(rules)

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Record a request."""
        self.incidents.asked(session, rid, verb, args)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Record a reply."""
        self.incidents.answered(session, rid, ok, data)

    def _sample(self) -> None:
        self.incidents.sample()
        for program in self._world.running:
            for belief in program.beliefs:
                self._check_held(belief)
        self._check_returns()
        self._world.cluster.scheduler.after(self._lease // SAMPLES_PER_LEASE, self._sample)

    def _check_held(self, belief: Belief) -> None:
        program = belief.program
        if program.is_catching_up() and belief.is_kept() and program.clock() >= belief.kept_until > 0:
            belief.may_have_seen_suspension = True
        if not program.process.alive or program.is_catching_up():
            return
        was_adrift, reason = self.suspensions.is_adrift(belief), belief.new_loss()
        if reason is not None and (reason == "max_hold" or not was_adrift):
            belief.is_given_up |= self.suspensions.is_replaced(belief)
            self._check_loss(belief, reason)
        if self._world.cluster.options.timing.keep:
            self.suspensions.look(belief)

    def _check_loss(self, belief: Belief, reason: str) -> None:
        program = belief.program
        self.incidents.sample()
        loss = Loss(belief, reason, self.incidents)
        allowed = (CLOSED,) if self._planned or program.must_not_lose else EXCUSES
        if reason == "max_hold":
            allowed = (EXPIRED,)  # no fault excuses a limit that ends early
        excuse = next((excuse for excuse in allowed if excuse.applies(loss)), None)
        if excuse is None:
            lock = f"{'kept' if belief.is_kept() else 'ordinary'} lock {belief.name!r}"
            raise Violation("HELD", f"{belief} has lost the {lock} ({reason}), and no guarantee allows that")
        self._world.met[f"loss: {excuse.name}"] += 1

    def _check_returns(self) -> None:
        incidents = self.incidents
        for program, tasks in self._world.running.items():
            for calls in tasks:
                if calls.release_began is None:
                    continue
                service_changed = min(incidents.served[program], incidents.unserved[program])
                waited = incidents.now - max(calls.release_began, incidents.hindered(program), service_changed)
                if waited > self._world.longest_keep + RETURN_LEASES * self._lease + program.longest_lag:
                    raise Violation("RETURN", f"{program}: {calls.call} has not returned for {waited // 1000} ms")
