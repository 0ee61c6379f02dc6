"""The command that says how many seeds find each mutant of a list."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from tests.lab.ring.mutants import Mutant
from tests.lab.ring.tools.spread import add_seed_options, spread


def print_rates(
    module: str,
    docstring: str,
    argv: Sequence[str] | None,
    mutants: Sequence[Mutant],
    broken_rule: Callable[[int, int], str],
    count: int,
) -> int:
    """Run the command of the module with this name and docstring. Return 0 if all mutants were found.

    ``broken_rule(index, seed)`` is empty if that seed does not find ``mutants[index]``. The first ``count`` seeds
    are the default; with 0 it is each mutant's known seed.
    """
    parser = argparse.ArgumentParser(prog=f"python -m {module}", description=docstring.splitlines()[0])
    parser.add_argument("words", nargs="*", metavar="WORD", help="only mutants with such a name")
    add_seed_options(parser, count)
    args = parser.parse_args(argv)
    chosen = [i for i, mutant in enumerate(mutants) if any(word in mutant.name for word in args.words or [""])]
    if not chosen:
        parser.error("no mutant has such a name: " + "; ".join(mutant.name for mutant in mutants))
    survivors = 0
    for index in chosen:
        seeds = args.seeds or [mutants[index].seed]
        rules = spread(partial(broken_rule, index), seeds, args.jobs)
        found = {seed: rule for seed, rule in zip(seeds, rules, strict=True) if rule}
        survivors += not found
        how = f", by {'/'.join(Counter(found.values()))}, first {list(found)[:5]}" if found else ""
        print(f"{mutants[index].name}: {len(found)} of {len(seeds)} seeds{how}", flush=True)
    return 1 if survivors else 0
