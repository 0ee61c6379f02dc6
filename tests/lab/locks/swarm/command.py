"""The command that runs seeds of the swarm."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from tests.lab.locks.swarm import rare_states
from tests.lab.locks.swarm.plan import (
    Plan,
    draw_full_stop,
    draw_outages,
    draw_overload,
    draw_plan,
    draw_short_memory,
)
from tests.lab.locks.swarm.run import Outcome, run_plan
from tests.lab.ring.tools.seeds import counts
from tests.lab.ring.tools.spread import add_seed_options, spread
from vsync.helpers.option_types import SEED

PROG = "python -m tests.lab.locks.swarm"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if no seed has broken a rule, and a large run has reached all rare states."""
    parser = argparse.ArgumentParser(prog=PROG, description="Run short simulations of everything around locks.")
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone, and show its plan")
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--kept", action="store_true", help="give each seed a keep time")
    kind.add_argument("--full-stops", action="store_true", help="restart all nodes, or a majority, in each seed")
    kind.add_argument("--outages", action="store_true", help="let outages outlast the keep time in each seed")
    kind.add_argument("--memory", action="store_true", help="give the daemons a tiny memory limit in each seed")
    kind.add_argument("--overload", action="store_true", help="give each seed slow CPUs and a greedy user")
    parser.add_argument("--health", action="store_true", help="count sick hosts and healthy time")
    args = parser.parse_args(argv)
    seeds = args.seeds if args.seed is None else [args.seed]
    kinds: dict[str, Callable[[int], Plan]] = {
        "kept": partial(draw_plan, kept=True),
        "full_stops": draw_full_stop,
        "outages": draw_outages,
        "memory": draw_short_memory,
        "overload": draw_overload,
    }
    chosen = next((name for name in kinds if getattr(args, name)), "")
    draw = kinds.get(chosen, draw_plan)
    if args.seed is not None:
        print("\n".join(draw(args.seed).lines()))
    failed, cpu, events, granted, met = [], 0.0, 0, 0, Counter[str]()
    counted = Counter[str]()
    for outcome in spread(partial(_run, draw), seeds, args.jobs):
        cpu, events, granted = cpu + outcome.cpu, events + outcome.events, granted + outcome.granted
        met += outcome.met
        counted += outcome.counted
        if outcome.rule:
            failed.append(outcome.seed)
            print(f"seed {outcome.seed}: {outcome.text}", flush=True)
    if args.health:
        print("\n".join(counts(counted)))
    gaps = rare_states.gaps(met)
    if lines := rare_states.report(met):
        print("\n".join(lines + gaps))
    again = f"{PROG} --{chosen.replace('_', '-')} --seed" if chosen else f"{PROG} --seed"
    verdict = f"{len(failed)} with a violation; repeat one: {again} {failed[0]}" if failed else "no violation"
    work = f"{events} events, {granted} grants, {cpu / len(seeds):.3f} s CPU per seed"
    print(f"{len(seeds)} seeds, {work}, {verdict}")
    return 1 if failed or gaps else 0


def _run(draw: Callable[[int], Plan], seed: int) -> Outcome:
    return run_plan(draw(seed))
