"""Update the record of costs from the output of ``pytest --costs FILE``, and print what each part costs."""

import argparse
import contextlib
import io
import json
import os
import sys
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from tests.effort import ROOT
from tests.selection import gate, record
from tests.selection.parts import PARTS, parts_of
from tests.selection.record import file_of, function_of


def collect():
    """Return the items of all tests."""

    class Listener:
        def pytest_collection_finish(self, session):
            items.extend(session.items)

    items = []
    with contextlib.redirect_stdout(io.StringIO()) as output:
        code = pytest.main(["--collect-only", "-qq"], plugins=[Listener()])
    if code:
        sys.exit(output.getvalue())
    return items


def print_costs(items):
    functions, shared = record.read()
    by_part = defaultdict(list)
    for item, parts in parts_of(items).items():
        for part in [*parts, *["quick"] * gate.is_quick(item)]:
            by_part[part].append(item.nodeid)
    print(f"{'part':14} {'cases':>7} {'no record':>10} {'CPU s':>7} {'real s':>7}")
    for part in ("quick", *PARTS):
        cases = by_part[part]
        costs = [functions[name] for name in map(function_of, cases) if name in functions]
        cpu = sum(cost.cpu for cost in costs) + sum(shared.get(file, 0) for file in set(map(file_of, cases)))
        real = sum(cost.real for cost in costs)
        print(f"{part:14} {len(cases):7} {len(cases) - len(costs):10} {cpu:7.0f} {real:7.0f}")
    live = {item.nodeid for item in items if item.get_closest_marker("live")}
    left_out = set(map(file_of, live)) - set(map(file_of, live.intersection(by_part["gate"])))
    print("live files that are too costly for a main case:", *sorted(left_out), sep="\n  ")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.selection", description=__doc__)
    parser.add_argument("files", nargs="*", metavar="FILE", type=Path, help="without any, only print")
    paths = parser.parse_args().files
    try:
        rows = [json.loads(line) for path in paths for line in path.read_text(encoding="utf-8").splitlines()]
    except (OSError, ValueError) as error:
        parser.error(f"cannot read what pytest --costs has written: {error}")
    os.chdir(ROOT)
    items = collect()
    if rows:
        record.write(record.updated(record.read(), rows, Counter(function_of(item.nodeid) for item in items)))
        record.read.cache_clear()
        gate.quick_functions.cache_clear()
    print_costs(items)


if __name__ == "__main__":
    main()
