"""Seeds of the simulator for replicated states."""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from functools import partial

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.locks.swarm.run import watchdog
from tests.lab.ring.simulator.run import seldom_collected
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.plan import draw
from tests.lab.ring.states.world import World
from tests.lab.ring.tools.spread import Outcome, add_seed_options, print_outcomes, spread
from vsync.helpers.option_types import SEED
from vsync.testing.evs_views import Violation

PROG = "python -m tests.lab.ring.states"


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
    return Outcome(seed, rule, text, world.met, time.process_time() - began, plan.options.quorum.policy)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if no seed has broken a rule."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__)
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone, and show its plan")
    parser.add_argument("--trace", action="store_true", help="show each fault, view and result")
    args = parser.parse_args(argv)
    if args.seed is not None:
        print(draw(args.seed))
    seeds = args.seeds if args.seed is None else [args.seed]
    return print_outcomes(spread(partial(run_seed, trace=print if args.trace else None), seeds, args.jobs), PROG)
