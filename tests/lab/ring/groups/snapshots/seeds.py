"""Seeds of the simulator for snapshot files: odd ones have faults, and even ones only planned operations."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from unittest.mock import patch

from tests.lab.ring.groups.divisions import Divisions
from tests.lab.ring.groups.replicas.runtime import SECOND
from tests.lab.ring.groups.replicas.thresholds import thresholds
from tests.lab.ring.groups.seeds import NEVER
from tests.lab.ring.groups.snapshots.aimed import AimedStops
from tests.lab.ring.groups.snapshots.stops import Stops
from tests.lab.ring.groups.snapshots.workers import WorkerStops
from tests.lab.ring.groups.snapshots.world import SnapshotWorld
from tests.lab.ring.simulator.options import LinkOptions, Options
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.spread import Outcome, add_seed_options, print_outcomes, spread
from vsync.helpers.option_types import SEED
from vsync.replication import recovery
from vsync.replication.driver import calls, flows, snapshot
from vsync.replication.snapshot import file
from vsync.services.groups import restarts
from vsync.timing import Timing

PROG = "python -m tests.lab.ring.groups.snapshots"
AIMED = (6, 7)  #: seeds that end in these digits also play one of the rare sequences
WORKERS = 10  #: in seeds with this remainder of 20, the programs share a directory


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets a line for each step of a program."""
    rng, timing, is_planned = Random(f"snapshots/options/{seed}"), Timing(keep=0), seed % 2 == 0
    hop, chaos = timing.token // rng.choice((100, 200)), 14 * timing.token
    nodes, links = rng.choice((1, 2, 3, 3, 3, 3, 4, 5)), LinkOptions(hop // 4, hop)
    options = Options(seed, nodes, chaos, timing, links=links, fault_interval=NEVER, send_interval=chaos)
    has_divisions = not is_planned and nodes > 2 and rng.random() < 0.3
    kind = "planned" if is_planned else "mixed"
    world = SnapshotWorld(seed, kind, trace)
    operator = AimedStops if seed % 10 in AIMED else WorkerStops if seed % 20 == WORKERS else Stops
    plugins: list[Plugin] = [world, operator(seed, world, is_quiet=not has_divisions)]
    if has_divisions:
        plugins.append(Divisions(seed, [world.burst]))
    with (
        thresholds(seed, timing.token / SECOND, short_timers=False),
        patch.object(flows, "ISOLATED_S", rng.choice((0.3, flows.ISOLATED_S))),
        patch.object(calls, "LEAVE_S", calls.LEAVE_S if is_planned or seed % 3 else 0),
        patch.object(snapshot, "LOOK_AGAIN_S", snapshot.LOOK_AGAIN_S if seed % 3 else 0.01),
        patch.object(file, "BUFFER_BYTES", rng.choice((10, file.BUFFER_BYTES))),
        patch.object(recovery, "RETURNING_S", recovery.RETURNING_S if is_planned else 6),
        patch.object(restarts, "HOLD_US", restarts.HOLD_US if is_planned else 3 * SECOND // 2),
    ):
        result = run(options, plugins, 1)
    found = result.violation
    return Outcome(seed, found.rule if found else "", str(found or ""), world.met, result.cpu, kind)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if no seed has broken a rule."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__)
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone")
    parser.add_argument("--trace", action="store_true", help="show each step of the programs")
    args = parser.parse_args(argv)
    seeds = args.seeds if args.seed is None else [args.seed]
    return print_outcomes(spread(partial(run_seed, trace=print if args.trace else None), seeds, args.jobs), PROG)
