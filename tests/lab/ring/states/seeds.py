"""Seeds of the simulator for replicated states."""

from __future__ import annotations

import time
from collections.abc import Callable

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.locks.swarm.run import watchdog
from tests.lab.outcome import Outcome
from tests.lab.ring.simulator.run import seldom_collected
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.plan import draw
from tests.lab.ring.states.world import World
from vsync.testing.evs_views import Violation


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets a line for each fault, view and result."""
    plan, began, rule, text = draw(seed), time.process_time(), "", ""
    with seldom_collected(), watchdog(), shrunk(plan.budgets):
        world = World(plan, trace)
        try:
            Episodes(world).play()
        except Violation as found:
            rule, text = found.rule, str(found)
        finally:
            world.close()
    return Outcome(seed, rule, text, world.met, time.process_time() - began)
