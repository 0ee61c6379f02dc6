"""Chooses the cases of the gate, and the quick ones among them. The choice depends only on committed files."""

from collections import Counter, defaultdict
from functools import cache
from pathlib import Path

from tests.effort import ROOT
from tests.regressions.lists import named_tests
from tests.selection import record
from tests.selection.record import file_of, function_of

ADDITIONS = Path(__file__).with_name("gate.txt")
NO_RECORD = record.Cost(1, 0, 0)  #: a new test counts as free until it is measured
PROCESSES_PER_CPU = 2  #: so many tests run simultaneously, so waiting costs less than computing

# All limits are recorded seconds.
CHEAP_CASE_CPU = 1.0
CHEAP_CASE_REAL = 3.0
CHEAP_FUNCTION_CPU = 2.0  #: a larger matrix contributes only its first cases
AFFORDABLE_MAIN_CASE = 8.0  #: CPU time, with the shared fixtures of its file
MAX_MAIN_CASE = 25.0
NO_MAIN_CASES = (
    "tests/packages/",  # they share one build of the packages, which the record charges to one file
    "tests/platforms/",  # the gate does not install their programs, and the hosted workflow could not run them
    "tests/live/test_lock_costs.py",  # its counts of wake-ups rise while a hypervisor takes CPU time away
    "tests/live/test_overload_isolation.py",  # a daemon with a tenth of a CPU feels such a pause ten times as long
)
QUICK_FUNCTION_REAL = 0.04
QUICK_SHARED_CPU = 0.1
#: These tests are slow, or need something that a user may not have.
NEVER_QUICK = {"long", "live", "timing", "alone", "skipif"}
QUICK_DIRECTORIES = ("tests/vsync/", "tests/dlm/", "tests/simulators/")


def _marks(item):
    return {mark.name for mark in item.iter_markers()}


def applies_mutant(item):
    """Such a case checks a test, and says nothing about the product."""
    return "mutant:" in item.name


@cache
def quick_functions():
    """Return the functions that are cheap enough for the README's command. Their marks may still exclude them."""
    functions, shared = record.read()
    files = {
        file
        for file, cpu in shared.items()
        if file.startswith(QUICK_DIRECTORIES) and cpu <= QUICK_SHARED_CPU and _always_runs(ROOT / file)
    }
    return {
        name
        for name, cost in functions.items()
        if file_of(name) in files and cost.cases * max(cost.cpu, cost.real) <= QUICK_FUNCTION_REAL
    }


def _always_runs(path):
    return path.exists() and not any(call in path.read_text("utf-8") for call in ("importorskip", "pytest.skip"))


def is_quick(item):
    return function_of(item.nodeid) in quick_functions() and not _marks(item) & NEVER_QUICK


def additions():
    """Return the functions and cases that ``gate.txt`` names."""
    return [line for line in ADDITIONS.read_text("utf-8").splitlines() if line and not line.startswith("#")]


def missing_additions(items):
    existing = {name for item in items for name in (item.nodeid, function_of(item.nodeid))}
    return [name for name in additions() if name not in existing]


def _cheap(items, costs):
    spent = Counter()
    for item in items:
        function = function_of(item.nodeid)
        cost = costs.functions.get(function, NO_RECORD)
        if "long" not in _marks(item) and cost.cpu <= CHEAP_CASE_CPU and cost.real <= CHEAP_CASE_REAL:
            spent[function] += cost.cpu
            if spent[function] <= CHEAP_FUNCTION_CPU:
                yield item


def _main_cases(items, costs):
    """The main case of a file is its first live case that is affordable, or else its cheapest one."""

    def price(item):
        cost = costs.functions.get(function_of(item.nodeid), NO_RECORD)
        cpu = cost.cpu + costs.shared.get(file_of(item.nodeid), 0)
        return max(cpu, cost.real / PROCESSES_PER_CPU, AFFORDABLE_MAIN_CASE)

    by_file = defaultdict(list)
    for item in items:
        if "live" in _marks(item) and not applies_mutant(item) and not item.nodeid.startswith(NO_MAIN_CASES):
            by_file[file_of(item.nodeid)].append(item)
    main_cases = (min(cases, key=price) for cases in by_file.values())
    return (item for item in main_cases if price(item) <= MAX_MAIN_CASE)


def _named(items):
    names = {*named_tests("guarantees"), *additions()}
    return (
        item
        for item in items
        if not names.isdisjoint((item.nodeid, function_of(item.nodeid))) and not applies_mutant(item)
    )


def in_gate(items):
    """Return those of the collected items that belong to the gate, including the quick ones."""
    costs = record.read()
    quick = (item for item in items if "quick" in _marks(item))
    return {*quick, *_cheap(items, costs), *_main_cases(items, costs), *_named(items)}
