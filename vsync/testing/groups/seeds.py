"""Seeds of the simulator in which groups and replicated dictionaries are always busy."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import NamedTuple

from vsync.helpers.option_types import SEED
from vsync.testing.groups.divisions import Divisions
from vsync.testing.groups.replicas import ReplicaPlugin
from vsync.testing.groups.workload import GroupPlugin
from vsync.testing.simulator.options import LinkOptions, Options, draw
from vsync.testing.simulator.run import run
from vsync.testing.tools.spread import add_seed_options, spread

__all__ = ["Outcome", "main", "options", "run_seed"]

PROG = "python -m vsync.testing.groups"
ACTIONS = 200  #: of each of the two workloads in one run; a quarter of them beside bursts


class Outcome(NamedTuple):
    """``rule`` is the broken one, or empty."""

    seed: int
    rule: str
    text: str
    met: Counter[str]
    cpu: float


def options(seed: int) -> Options:
    """Return the faults of a seed: in every third those of the simulator, in the others none beside ``Divisions``.
    """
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


def run_seed(seed: int) -> Outcome:
    """Run one seed."""
    chosen = options(seed)
    interval = chosen.chaos // (ACTIONS // 4 if seed % 3 else ACTIONS)
    groups, replicas = GroupPlugin(seed, interval), ReplicaPlugin(seed, interval)
    aimed = [Divisions(seed, (groups.burst, replicas.burst))] if seed % 3 else []
    result = run(chosen, (groups, replicas, *aimed), 1)
    found, met = result.violation, groups.met + replicas.met
    return Outcome(seed, found.rule if found else "", str(found or ""), met, result.cpu)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if no seed has broken a rule."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__)
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone, and show its options")
    args = parser.parse_args(argv)
    seeds = args.seeds if args.seed is None else [args.seed]
    if args.seed is not None:
        print(" ".join(options(args.seed).lines()))
    failed, cpu, met = [], 0.0, Counter[str]()
    for outcome in spread(run_seed, seeds, args.jobs):
        cpu, met = cpu + outcome.cpu, met + outcome.met
        if outcome.rule:
            failed.append(outcome.seed)
            print(f"seed {outcome.seed}: {outcome.text}", flush=True)
    print("; ".join(f"{name}: {count}" for name, count in sorted(met.items())))
    verdict = f"{len(failed)} with a violation; repeat one: {PROG} --seed {failed[0]}" if failed else "no violation"
    print(f"{len(seeds)} seeds, {cpu / len(seeds):.3f} s CPU per seed, {verdict}")
    return 1 if failed else 0
