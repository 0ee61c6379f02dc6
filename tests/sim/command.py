"""The one command of the simulators' tier."""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial

from tests.effort import ROOT
from tests.lab.locks.swarm import coverage, rare_states
from tests.lab.ring.tools import command as ring_command
from tests.lab.ring.tools.spread import add_seed_options, spread
from tests.sim.registry import MODELS, SIMULATORS, Simulator
from tests.sim.search import RUNS, SEARCHED, search
from vsync.helpers.option_types import MAX_COUNT, SEED, whole
from vsync.testing.evs_views import Violation

PROG = "python -m tests.sim"
USAGE = f"""usage:
  {PROG} [PYTEST OPTION...]           the whole tier, with fresh seeds
  {PROG} --list                       the names of the simulators
  {PROG} NAME --seed 7 [--trace]      one seed
  {PROG} NAME --seeds 1..2000 --jobs 2
  {PROG} mutants [WORD...]            search for the seeds that catch mutants
  {PROG} models [PYTEST OPTION...]    the models, with new random examples
  {PROG} fuzz [TARGET...]             fuzz the decoders and the ring engine
  {PROG} coverage                     the statements that the swarm does not reach

NAME, mutants, fuzz and coverage have a --help of their own. The exit code is 1 if something was found."""


def main(argv: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    match list(argv):
        case ["-h" | "--help"]:
            print(USAGE)
            return 0
        case ["--list"]:
            print("\n".join(f"{each.name:12}{each.about}" for each in SIMULATORS.values()))
            return 0
        case ["mutants", *rest]:
            return _mutants(rest)
        case ["models", *rest]:
            return _pytest("--hypothesis-profile=search", *MODELS, *rest)
        case ["fuzz", *rest]:
            return _fuzz(rest)
        case ["coverage", *rest]:
            return coverage.main(rest, "tests.sim coverage")
        case [name, *rest] if name in SIMULATORS:
            if plugins := SIMULATORS[name].plugins:
                return ring_command.main(rest, f"tests.sim {name}", plugins)
            return _seeds(SIMULATORS[name], rest)
        case [name, *_] if not name.startswith("-"):
            print(f"there is no simulator {name!r}\n{USAGE}", file=sys.stderr)
            return 2
        case rest:
            return _pytest("--tier", "simulators", *rest)


def _pytest(*args: str) -> int:
    seed = os.environ.get("TEST_SEED") or str(random.randrange(1, 10**9))
    print(f"TEST_SEED={seed}", flush=True)
    command = [sys.executable, "-m", "pytest", "-q", "-n", "auto", "--dist", "worksteal", *args]
    return subprocess.run(command, cwd=ROOT, env={**os.environ, "TEST_SEED": seed}, check=False).returncode


def _fuzz(argv: Sequence[str]) -> int:
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of sets would change the branches that are counted
        command = [sys.executable, "-m", "tests.sim", "fuzz", *argv]
        os.execve(sys.executable, command, {**os.environ, "PYTHONHASHSEED": "0"})
    from tests.fuzz import command as fuzzing  # needs atheris

    return fuzzing.main(argv, "tests.sim fuzz")


def _seeds(simulator: Simulator, argv: Sequence[str]) -> int:
    """Print each violation, and what the seeds have met. A large run also fails if it has missed a rare state."""
    parser = argparse.ArgumentParser(f"{PROG} {simulator.name}", description=f"Run seeds of {simulator.about}.")
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone, and show its plan")
    parser.add_argument("--trace", action="store_true", help="show each fault, view and result")
    args = parser.parse_args(argv)
    seeds = args.seeds if args.seed is None else [args.seed]
    if args.seed is not None:
        plan = simulator.draw(args.seed)
        print("\n".join(plan.lines()) if hasattr(plan, "lines") else plan)
    failed, cpu, met = [], 0.0, Counter[str]()
    for outcome in spread(partial(simulator.run, trace=print if args.trace else None), seeds, args.jobs):
        cpu, met = cpu + outcome.cpu, met + outcome.met
        if outcome.rule:
            failed.append(outcome.seed)
            print(f"seed {outcome.seed}: {outcome.text}", flush=True)
    gaps = rare_states.gaps(met)
    for line in (*(f"{count:8} {what}" for what, count in sorted(met.items())), *gaps):
        print(line)
    verdict = f"{len(failed)} with a violation; again: {simulator.command(failed[0])}" if failed else "no violation"
    print(f"{len(seeds)} seeds, {cpu / len(seeds):.3f} s CPU per seed, {verdict}")
    return 1 if failed or gaps else 0


def _mutants(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(f"{PROG} mutants", description="Search for a seed that catches each mutant.")
    parser.add_argument(
        "words", nargs="*", metavar="WORD", help="a simulator, a rule, or a part of a mutant's name"
    )
    parser.add_argument("--runs", type=whole(1, MAX_COUNT), default=RUNS, metavar="N", help=f"at most ({RUNS})")
    parser.add_argument("--jobs", type=whole(1, 1024), default=1, metavar="N", help="processes (default 1)")
    args = parser.parse_args(argv)
    chosen = [index for index in range(len(SEARCHED)) if any(_is_named(index, word) for word in args.words or [""])]
    if not chosen:
        parser.error("no search has such a mutant. A mutant with a scripted scenario runs with pytest")
    caught = 0
    for is_caught, line in spread(partial(_search, args.runs), chosen, args.jobs):
        caught += is_caught
        print(line, flush=True)
    print(f"{caught} of {len(chosen)} mutants caught")
    return 0 if caught == len(chosen) else 1


def _is_named(index: int, word: str) -> bool:
    simulator, mutant = SEARCHED[index]
    if word in SIMULATORS:
        return word == simulator.name
    return word in mutant.name or word in mutant.origin.split(", ")


def _search(runs: int, index: int) -> tuple[bool, str]:
    (simulator, mutant), began = SEARCHED[index], time.process_time()
    try:
        caught = search(simulator, mutant, runs)
    except Violation as violation:
        return False, f"{simulator.name}: {mutant.name}: {violation}"
    verdict = f"{caught.rule} at seed {caught.seed}, run {caught.runs}" if caught else f"SURVIVED {runs} runs"
    return bool(caught), f"{simulator.name}: {mutant.name}: {verdict}, {time.process_time() - began:.1f} s CPU"
