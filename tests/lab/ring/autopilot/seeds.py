"""Seeds of the simulator for hosts that found, join and leave a cluster without an operator."""

from __future__ import annotations

import logging
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from unittest.mock import patch

from tests.lab.outcome import Outcome
from tests.lab.ring.autopilot.disk import StatedCase
from tests.lab.ring.autopilot.endings import Endings
from tests.lab.ring.autopilot.faults import Faults
from tests.lab.ring.autopilot.outcome import await_outcome
from tests.lab.ring.autopilot.plan import Plan, draw
from tests.lab.ring.autopilot.routine import Routine
from tests.lab.ring.autopilot.world import World
from tests.lab.ring.simulator.options import SECOND
from tests.lab.ring.simulator.run import seldom_collected
from vsync.cluster.management.autopilot import duties
from vsync.cluster.seeds import supervisor
from vsync.testing.evs_views import Violation

__all__ = ["Outcome", "Workload", "play", "run_seed"]


class Workload:
    """Programs that use the cluster. This one has none. It may set ``world.new_plugins``."""

    def __init__(self, world: World) -> None:
        self.world = world

    def await_progress(self) -> None:
        """One cluster has all hosts: run until the programs have used it. Raises ``Violation``."""


def play(world: World, workload: Workload) -> None:
    """Run the phases of the world's plan. Raises ``Violation``."""
    plan, faults = world.plan, Faults(world)
    world.is_troubled = bool(plan.founding_faults)
    faults.begin()
    faults.run(plan.founding_faults, plan.founding_interval)
    faults.repair()
    if not await_outcome(world):
        return
    workload.await_progress()
    if plan.scaling_faults:
        world.is_troubled, world.is_gentle = True, plan.is_gentle
        faults.run(plan.scaling_faults, plan.scaling_interval)
        faults.repair()
        if not await_outcome(world):
            return
        workload.await_progress()
    if plan.routine:
        Routine(world).run(plan.routine)
        faults.repair()
        if await_outcome(world):
            workload.await_progress()
    if plan.ending:
        Endings(world).run(plan.ending)


@contextmanager
def _product_in(world: World) -> Iterator[None]:
    """Give the product the intervals of the plan, and silence its log."""
    with (
        patch.object(supervisor, "ASK_S", world.plan.ask / SECOND),
        patch.object(duties, "SETTLE_S", world.plan.settle / SECOND),
    ):
        disabled = logging.root.manager.disable
        logging.disable()
        try:
            yield
        finally:
            logging.disable(disabled)
            world.is_over = True


def run_seed(
    seed: int | Plan, workload: type[Workload] = Workload, tell: Callable[[str], None] | None = None
) -> Outcome:
    """Run one seed. ``tell`` gets a line for each step."""
    began, world = time.process_time(), World(draw(seed) if isinstance(seed, int) else seed, tell)
    rule = text = ""
    try:
        with seldom_collected(), _product_in(world):
            play(world, workload(world))
    except StatedCase as case:
        world.note("outcome", f"needs an operator: {case}")
    except Violation as violation:
        rule, text = violation.rule, str(violation)
    except Exception as error:  # noqa: BLE001 - a search of many seeds must name the seed
        rule, text = "EVS-E28", f"EVS-E28: {''.join(traceback.format_exception(error)[-4:])}"
    return Outcome(world.plan.seed, rule, text, world.met, time.process_time() - began)
