"""Run the live tests that have not yet passed on this source, and say which remain.

    python -m tests.live                       all of them; after an interruption, the rest
    python -m tests.live managed dlm/client    these areas, which are directories or files in tests/
    python -m tests.live --status              only say what has not yet passed

The exit code is 0 if all cases of the areas have passed. docs/testing.md has the details.
"""

import argparse
import os
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from tests.effort import ROOT
from tests.tiers.fingerprint import Fingerprints
from tests.tiers.results import Results, file_of

PYTEST = (sys.executable, "-m", "pytest", "--tier", "live", "-q")
CASE = r"(?m)^\S+\.py::.*"  #: a line of ``--collect-only``


def phases(cpus):
    """Return the runs of pytest for each phase, as their marks and options. Those of one phase run simultaneously.

    A test of timing has default timers, so its daemons need free CPUs: one such test runs for every two. Tests with
    calm timers mostly wait, and tolerate a busy machine. Those that run alone get no forked daemons, whose restarts
    would be shorter than real ones.
    """

    def workers(count):
        return ["--fork", "-n", str(count if count > 1 else 0), "--dist", "loadfile", "--no-loadscope-reorder"]

    timing = "timing and not alone", workers(cpus // 2)
    calm = "not timing and not alone", workers(cpus + 1)
    return [[timing, calm], [("alone", [])]] if cpus > 1 else [[timing], [calm], [("alone", [])]]


def collect(root, paths):
    """Return the live cases in these paths."""
    done = subprocess.run([*PYTEST, "--collect-only", *paths], cwd=root, capture_output=True, text=True)
    if done.returncode not in (0, 5):  # 5 means that there are none
        errors = re.sub(CASE + "\n", "", done.stdout) + done.stderr
        sys.exit(f"{errors}The tests cannot be collected. '.ci/run live' installs what they need.")
    return re.findall(CASE, done.stdout)


def run(root, files):
    """Return whether pytest has found no fault, which can also be one outside any case."""
    codes = []
    for phase in phases(len(os.sched_getaffinity(0))):
        common = [*PYTEST, "-p", "tests.tiers.results", "-p", "no:cacheprovider", "--durations", "5"]
        running = [subprocess.Popen([*common, "-m", marks, *options, *files], cwd=root) for marks, options in phase]
        try:
            codes += [process.wait() for process in running]
        except KeyboardInterrupt:  # the terminal has sent it to pytest too, which now stops its daemons
            for process in running:
                process.wait()
            return False
    return set(codes) <= {0, 5}


def report(runs):
    """Print the state of each area, and return whether every case has passed."""
    states = {case: "not run" if not each else "passed" if each[-1] else "failed" for case, each in runs.items()}
    counts = Counter((Path(file_of(case)).parts[1], state) for case, state in states.items())
    print(f"\n{'area':16}{'passed':>8}{'failed':>8}{'not run':>9}")
    for area in sorted({area for area, _ in counts}):
        print(f"{area:16}{counts[area, 'passed']:8}{counts[area, 'failed']:8}{counts[area, 'not run']:9}")
    for case, state in states.items():
        if state == "failed":
            print(f"FAILED {case}")
        elif not all(runs[case]):
            print(f"PASSED AFTER A FAILURE on the same source, so find the cause: {case}")
    total = Counter(states.values())
    print(f"live: {total['passed']} passed, {total['failed']} failed, {total['not run']} not run")
    return total["passed"] == len(states)


def main(argv=None, root=ROOT):
    parser = argparse.ArgumentParser(
        prog="python -m tests.live", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("areas", nargs="*", metavar="AREA", help="a directory or file in tests/ (default: all)")
    parser.add_argument("--status", action="store_true", help="run nothing")
    arguments = parser.parse_args(argv)
    paths = [str(Path("tests", area.removeprefix("tests/"))) for area in arguments.areas or ["."]]
    if unknown := [path for path in paths if not (root / path).exists()]:
        areas = sorted({path.relative_to(root).parts[1] for path in root.glob("tests/*/**/test_*.py")})
        parser.error(f"{unknown[0]} does not exist; the areas are {', '.join(areas)}")

    # Each source gets fresh seeds and samples, and a resumed run gets the same ones.
    source = Fingerprints(root).product
    os.environ["TEST_SEED"] = os.environ.get("TEST_SEED") or str(int(source, 16) % 10**9)
    os.environ["FAIL_ON_SKIP"] = "1"
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each of thousands of programs would compile the source again
    os.environ.pop("PYTEST_ADDOPTS", None)  # it could deselect tests
    print(f"source {source[:12]}, TEST_SEED={os.environ['TEST_SEED']}", flush=True)

    cases = collect(root, paths)
    if not cases:
        parser.error("these areas have no live tests")
    files = sorted({file_of(case) for case, runs in Results(root).of(cases).items() if not any(runs[-1:])})
    is_clean = True
    if files and not arguments.status:
        began = time.monotonic()
        is_clean = run(root, files)
        print(f"\nThis run has taken {(time.monotonic() - began) / 60:.1f} minutes.")
    return 0 if report(Results(root).of(cases)) and is_clean else 1
