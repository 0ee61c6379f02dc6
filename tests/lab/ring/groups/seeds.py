"""Seeds of the simulator for groups and replicated state: with faults, with planned operations, or with both."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from random import Random
from unittest.mock import patch

from tests.lab.ring.groups.divisions import Divisions
from tests.lab.ring.groups.replicas.churn import Churn
from tests.lab.ring.groups.replicas.operations import Operations
from tests.lab.ring.groups.replicas.runtime import SECOND
from tests.lab.ring.groups.replicas.thresholds import thresholds
from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
from tests.lab.ring.groups.workload import GroupPlugin
from tests.lab.ring.simulator.options import LinkOptions, Options, draw
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.spread import Outcome, add_seed_options, print_outcomes, spread
from vsync.helpers.option_types import SEED
from vsync.ring.ordering import token_hold
from vsync.services.groups import restarts
from vsync.services.groups.epochs import Epochs
from vsync.timing import Timing

__all__ = ["KINDS", "Outcome", "kind_of", "main", "options", "print_outcomes", "run_seed"]

PROG = "python -m tests.lab.ring.groups"
KINDS = ("planned", "faults", "planned", "mixed")  #: the seeds take turns
NEVER = 10**18  #: µs between faults; even without any weights the simulator would cut links
ACTIONS = 200  #: of each of the two workloads in one run; a quarter of them beside bursts


def kind_of(seed: int) -> str:
    """Return one of ``KINDS``."""
    return KINDS[seed % len(KINDS)]


def options(seed: int) -> Options:
    """Return the options of a seed."""
    if kind_of(seed) == "faults":
        return _with_faults(seed // len(KINDS) + 1)
    if kind_of(seed) == "mixed":  # the operator restarts nodes, so nothing else may replace or reconfigure them
        drawn = replace(_with_faults(seed), upgrade=0, nodes_interval=0, settings_interval=0)
        drawn = replace(drawn, sick_interval=0, stall_interval=0)
        return replace(drawn, fault_interval=NEVER) if seed % 3 else drawn
    rng, timing = Random(f"groups/options/{seed}"), Timing(keep=0)
    hop, chaos = timing.token // rng.choice((100, 200)), 8 * timing.token
    nodes = rng.choice((2, 3, 3, 3, 3, 3, 4, 5))
    links = LinkOptions(hop // 4, hop)
    return Options(seed, nodes, chaos, timing, links=links, fault_interval=NEVER, send_interval=chaos)


def _with_faults(seed: int) -> Options:
    """Every third seed has the faults of the simulator. The others have only partitions and ``Divisions``."""
    rng = Random(f"groups/options/{seed}")
    drawn = draw(seed, rng.choice((3, 3, 3, 4, 5)))
    if seed % 3:
        hop = drawn.timing.token // 100
        links = LinkOptions(hop // 4, hop, loss=rng.choice((0, 0, 0.02)), cut_in_flight=True)
        chaos = 12 * drawn.timing.token
        return Options(seed, drawn.nodes, chaos, drawn.timing, links=links, send_interval=chaos // 4)
    chaos = rng.choice((4, 6, 8)) * drawn.timing.token
    return replace(
        drawn, chaos=chaos, send_interval=chaos // 15, chat=0.0, group_interval=0, partition=drawn.partition or 1,
        upgrade=drawn.upgrade and chaos // (2 * drawn.nodes),
    )  # fmt: skip


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets a line for each step of a replica's program."""
    chosen, kind = options(seed), kind_of(seed)
    has_divisions = kind != "planned" and chosen.seed % 3 > 0
    workloads: list[GroupPlugin | ReplicaPlugin]
    drivers: list[Plugin]
    if kind == "faults":
        interval = chosen.chaos // (ACTIONS // 4 if has_divisions else ACTIONS)
        groups = GroupPlugin(chosen.seed, interval, overflows=chosen.seed % 10 == 5)
        worlds = [ReplicaPlugin(seed, kind, trace, name) for name in ("north", "south")]
        churns = [Churn(seed, world, len(worlds) * interval) for world in worlds]
        workloads, drivers, bursts = [groups, *worlds], [*churns], [groups.burst, *(each.burst for each in churns)]
    else:
        world = ReplicaPlugin(seed, kind, trace)
        workloads, drivers, bursts = [world], [Operations(seed, world)], [world.burst]
    if has_divisions:
        drivers.append(Divisions(chosen.seed, bursts))
    # These workloads seldom reach the true threshold. With 0, even a single message in an idle ring is a series.
    lowest = 1 if kind == "faults" else 0
    series = lowest if seed % 5 == 0 else token_hold.SERIES
    with (
        patch.object(token_hold, "SERIES", series),
        patch.object(Epochs, "sent", Epochs.sent),  # restores it, in whichever order the workloads undo theirs
        thresholds(seed, chosen.timing.token / SECOND, short_timers=kind == "faults"),
        patch.object(restarts, "SYNC_EVERY_US", 2 * SECOND) if kind == "mixed" and seed % 8 == 7 else nullcontext(),
    ):
        result = run(chosen, (*workloads, *drivers), 1)
    found, met = result.violation, sum((workload.met for workload in workloads), Counter[str]())
    return Outcome(seed, found.rule if found else "", str(found or ""), met, result.cpu, kind)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if no seed has broken a rule."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__)
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone, and show its options")
    parser.add_argument("--kind", choices=sorted(set(KINDS)), help="run only the seeds of this kind")
    parser.add_argument("--trace", action="store_true", help="show each step of the programs with replicas")
    args = parser.parse_args(argv)
    seeds = args.seeds if args.seed is None else [args.seed]
    seeds = [seed for seed in seeds if args.kind in (None, kind_of(seed))]
    if not seeds:
        parser.error(f"none of these seeds is of the kind {args.kind}")
    if args.seed is not None:
        print(" ".join(options(args.seed).lines()))
    return print_outcomes(spread(partial(run_seed, trace=print if args.trace else None), seeds, args.jobs), PROG)
