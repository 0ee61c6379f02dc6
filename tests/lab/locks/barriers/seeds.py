"""Seeds of the simulator for barriers.

BARRIER-DEAD  A party does not count if its node has crashed before the last party's call.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from random import Random

from tests.lab.locks.barriers.world import World
from tests.lab.locks.facts import plan as facts
from tests.lab.locks.programs.process import SECOND
from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.locks.swarm.run import no_logged_errors
from tests.lab.outcome import Outcome
from tests.lab.ring.disks.faults import Faults
from tests.lab.ring.simulator.run import seldom_collected
from vsync.testing.evs_views import Violation
from vsync.types.views import QuorumConfig

EPISODES = (
    "power_cut", "crash", "stop", "partition", "isolate", "downgrade", "suspend", "kill_party", "meet",
    "cut_opening", "race_timeouts", "rejoin", "crash_party", "stop_around",
)  # fmt: skip


class Episodes(Faults):
    """The faults that only barriers have."""

    world: World

    def meet(self) -> None:
        """Nothing fails."""
        self.mend()
        for _ in range(4):
            self.world.burst()
            self.world.wait(0.05)

    def isolate(self) -> None:
        """A node is cut off in the middle of the arrivals, for a moment or until the others have continued."""
        self.mend()
        self._busy()
        self.split(self.hosts[:1])
        self.world.burst()
        self.world.wait(self.rng.choice([0.3, 3]))
        self.heal()

    def cut_opening(self) -> None:
        """A node is cut off while barriers open. Nothing else can explain a party that is missing afterwards."""
        self.mend()
        world, (away, *rest) = self.world, self.hosts
        meetings = [world.new_meeting(2) for _ in range(6)]
        for meeting in meetings:
            world.arrive(meeting, rest if self.rng.random() < 0.7 else [away])
        world.wait(0.1)
        for meeting in meetings:
            world.arrive(meeting, rest if any(each.home is away for each in meeting.waiting) else [away])
            world.wait(self.rng.uniform(0, 0.004))
        self.split([away])
        world.wait(3)
        self.mend()

    def crash_party(self) -> None:
        """The node of a waiting party crashes, and the last party arrives before the others have noticed."""
        self.mend()
        world, (doomed, *rest) = self.world, self.hosts
        world.arrive(meeting := world.new_meeting(2), [doomed])
        world.wait(0.2)
        if not rest or any(program.node is None for program in meeting.waiting):  # a remote one may use any node
            return
        self.kill([doomed])
        world.arrive(meeting, rest)
        world.wait(3)
        if meeting.numbers:
            raise Violation("BARRIER-DEAD", f"{meeting} has opened with a party of the crashed node {doomed.id}")

    def stop_around(self) -> None:
        """All nodes stop and save the table, except that of a waiting party."""
        self.mend()
        stays, *rest = self.hosts
        self.world.arrive(self.world.new_meeting(2), [stays])
        self.world.wait(0.1)
        self.leave(rest)
        self.start(rest)
        self._work()

    def race_timeouts(self) -> None:
        """The last party arrives at about the time when the first one gives up."""
        self.mend()
        for _ in range(6):
            self.world.arrive(meeting := self.world.new_meeting(2), timeout=0.02)
            self.world.wait(self.rng.uniform(0.013, 0.02) * SECOND / self.world.timing.lease)
            self.world.arrive(meeting)
        self.world.wait(0.1)

    def rejoin(self) -> None:
        """A node restarts while parties keep arriving, so that its view overtakes some of them."""
        self._regroup()
        self.leave([host := self.hosts[0]])
        host.start()
        meeting = self.world.new_meeting(8)
        for _ in range(20):
            self.world.arrive(meeting, self.others([host]))
            if self.world.wait(0.01, lambda: host.view and host.view.primary):
                break
        self._regroup()

    def suspend(self) -> None:
        """A program is stopped."""
        self._busy()
        if self.world.guests:
            self.rng.choice(self.world.guests).stop(self.rng.randint(1, 3 * self.world.timing.lease))
        self._work()

    def kill_party(self) -> None:
        """A program is killed."""
        self._busy()
        if self.world.guests:
            self.rng.choice(self.world.guests).kill()
        self._work()


def draw(seed: int) -> facts.Plan:
    """Return the plan of a seed. Under a policy that lets two parts act, each would open the barrier."""
    plan, rng = facts.draw(seed), Random(f"barriers/plan/{seed}")
    options = replace(plan.options, quorum=QuorumConfig("majority"))
    episodes = tuple(rng.choice(EPISODES) for _ in range(rng.randint(2, 4)))
    return replace(plan, options=options, episodes=episodes, diskless=(), calls=())


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets a line for each fault, view and result."""
    plan, began, rule, text = draw(seed), time.process_time(), "", ""
    with seldom_collected(), no_logged_errors(), shrunk(plan.budgets or {}):
        world = World(plan, trace)
        try:
            (episodes := Episodes(world)).play()
            world.complete(episodes.help_out)
        except Violation as found:
            rule, text = found.rule, str(found)
        finally:
            world.close()
    return Outcome(seed, rule, text, world.met, time.process_time() - began)
