"""Choose the quick tests by their measured cost, and add those that catch enough of the listed mutants.

python -m tests.quick            measure, and write tests/quick/tests.txt and catches.toml; takes minutes
python -m tests.quick --add      after adding mutants: keep the choice, and add the cases that were written for them
python -m tests.quick --check    only confirm that the listed tests still catch three quarters of the mutants
"""

import argparse
import math
import os
import sys
import tempfile

from tests.effort import ROOT
from tests.mutant_lists import all_mutants
from tests.mutation import case_id
from tests.quick import listing
from tests.quick.choice import cheapest
from tests.quick.trials import collected

REQUIRED = 0.75  #: the share of the listed mutants that the quick tests must catch
WANTED = 0.8  #: a renewal aims higher, because later changes make some tests miss their mutant
MARKS_OF_OTHERS = {"long", "live", "alone", "skipif"}  #: slow, or in need of something that a user may not have


def is_candidate(item):
    """True if the test runs wherever the README's command does, and tests the product rather than another test."""
    local_paths = str(ROOT), sys.prefix, tempfile.gettempdir()
    return not (
        MARKS_OF_OTHERS & {mark.name for mark in item.iter_markers()}
        or "importorskip" in item.path.read_text(encoding="utf-8")
        or "mutant:" in item.name
        or any(path in item.nodeid for path in local_paths)  # elsewhere the case has another name
    )


def known_catchers(mutant, cases):
    """Return the cases that were written for a mutant, and run on the real code.

    These are the run of its known seed, and the twins of the cases that apply it: ``[real]`` for ``[mutant:NAME]``
    under ``fails_with``, or ``[story]`` of another test in the same file for ``[story-mutant:NAME]``.
    """
    name = case_id(mutant)
    found = [case for case in cases if case.endswith(f"[{name.replace('mutant:', 'seed-of:')}]")]
    for applying in (case for case in cases if name in case):
        file, story = applying.partition("::")[0], applying.partition("[")[2].removesuffix(f"-{name}]")
        found += [case for case in cases if case.startswith(file) and case.endswith(f"[{story}]")]
        found.append(applying.replace(name, "real"))
    return found


def renew(trials, seconds):
    mutants, candidates = all_mutants(), [case for case, item in trials.items.items() if is_candidate(item)]
    written_for = {mutant: known_catchers(mutant, trials.items) for mutant in mutants}
    costs = trials.costs(candidates, always={case for cases in written_for.values() for case in cases})
    chosen = cheapest(costs, seconds)
    print(f"{len(chosen)} of {len(costs)} measured cases fit into {seconds:g} s", flush=True)

    functions = [function for mutant in mutants for function, _, _ in mutant.changes]
    calls = trials.callers([case for case in costs if case in chosen], functions)
    previous, catches, additions = listing.read_catches(), {}, {}
    for mutant in mutants:
        changed = {functions.index(function) for function, _, _ in mutant.changes}
        known = sorted((case for case in written_for[mutant] if case in costs), key=lambda case: costs[case].own)
        likely = [case for case in (previous.get(mutant.name), *known) if case in chosen]
        callers = [case for case in calls if calls[case] & changed and case not in likely]
        if case := trials.first_to_catch(mutant, likely) or trials.first_to_catch(mutant, callers):
            catches[mutant.name] = case
        elif case := trials.first_to_catch(mutant, known):
            additions[mutant.name] = case
        print(f"{mutant.name}: {'caught' if mutant.name in catches else 'missed'}", flush=True)
    return write_with(trials, chosen, catches, additions, costs)


def add(trials):
    mutants, recorded = all_mutants(), listing.read_catches()
    chosen = {case for case in trials.items if listing.is_listed(case)}
    catches = {mutant.name: recorded[mutant.name] for mutant in mutants if recorded.get(mutant.name) in chosen}
    uncaught = [mutant for mutant in mutants if mutant.name not in catches]
    written_for = {mutant: known_catchers(mutant, trials.items) for mutant in uncaught}
    wanted = {case for cases in written_for.values() for case in cases}
    candidates = [case for case, item in trials.items.items() if case in wanted and is_candidate(item)]
    costs, additions = trials.costs(candidates, always=wanted), {}
    for mutant, cases in written_for.items():
        known = sorted((case for case in cases if case in costs), key=lambda case: costs[case].own)
        if case := trials.first_to_catch(mutant, known):
            additions[mutant.name] = case
    return write_with(trials, chosen, catches, additions, costs)


def write_with(trials, chosen, catches, additions, costs):
    """Write the files with the cheapest additions that are needed to catch enough mutants."""
    mutants = all_mutants()
    print(f"the chosen cases catch {len(catches)} of {len(mutants)} mutants", flush=True)
    missing = max(math.ceil(WANTED * len(mutants)) - len(catches), 0)
    added = dict(sorted(additions.items(), key=lambda each: costs[each[1]].own)[:missing])
    print(f"{len(added)} more cases with {sum(costs[case].own for case in added.values()):.1f} s catch one each")
    listing.write(list(trials.items), chosen | set(added.values()), catches | added)
    return verdict(len(catches | added), len(mutants))


def check(trials):
    catches, mutants, caught = listing.read_catches(), all_mutants(), 0
    for mutant in mutants:
        case = catches.get(mutant.name)
        if case in trials.items and trials.first_to_catch(mutant, [case]):
            caught += 1
        elif case:
            print(f"{case} no longer catches: {mutant.name}")
    return verdict(caught, len(mutants))


def verdict(caught, count):
    print(f"the quick tests catch {caught} of {count} mutants")
    return 0 if caught >= REQUIRED * count else 1


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.quick", description=__doc__.splitlines()[0])
    parser.add_argument("--check", action="store_true", help="change nothing; exit with 1 if too few are caught")
    parser.add_argument("--add", action="store_true", help="measure only the cases for mutants that are not caught")
    parser.add_argument(
        "--seconds",
        type=float,
        default=18,
        help="time of the cheapest tests on one CPU of this machine (default 18)",
    )
    args = parser.parse_args()
    os.chdir(ROOT)
    if args.check:
        return collected(check, "-m", "quick")
    return collected(add if args.add else lambda trials: renew(trials, args.seconds))


if __name__ == "__main__":
    sys.exit(main())
