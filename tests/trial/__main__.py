"""The trial of a release candidate: five hosts under load go through an upgrade, maintenance and failures."""

import argparse
import contextlib
import itertools
import random
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from tests.machines.rig import MISSING, Rig
from tests.released.cluster import LAST, version_of
from tests.trial.control_group import control_group
from tests.trial.monitor import Monitor, say
from tests.trial.operations import REPEATED, upgrade
from tests.trial.site import Site

CALM_S = 3  #: between operations; a node is healthy only after twice ``token_ms`` without a fault


class Deadline:
    """The end of the trial, which SIGINT and SIGTERM bring forward."""

    def __init__(self, minutes):
        self._end = time.monotonic() + 60 * minutes
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._interrupt)

    def _interrupt(self, number, frame):
        self._end = 0

    def has_passed(self):
        return time.monotonic() >= self._end


def operate(site, operations, chance, deadline):
    for number in itertools.count():
        with site.storming(number, chance):
            for operation in chance.sample(operations, len(operations)) if number else [upgrade]:
                time.sleep(CALM_S)
                say(f"round {number}: {operation.__name__}")
                operation(site, chance)
                site.wait_for_programs()
                site.count(f"operation {operation.__name__}")
                site.collect_logs()
                if deadline.has_passed():
                    return


def print_summary(verdict, minutes):
    operations = {f"operation {each.__name__}": 0 for each in (upgrade, *REPEATED)}
    parts = {"Done": operations | verdict.counts, "Excused": verdict.excused, "Violations": verdict.violations}
    for title, counts in parts.items():
        print(f"\n{title}:{'' if counts else ' none'}")
        for what, number in sorted(counts.items()):
            print(f"{number:8} {what}")
    print(f"\nLongest time without progress on a healthy host: about {verdict.longest_wait_s:.0f} s")
    print(f"{'FAILED' if verdict.violations else 'PASSED'} after {minutes:.1f} minutes")


def group_for(stack, programs):
    try:
        return stack.enter_context(control_group())
    except OSError as error:
        say(f"WARNING: the {programs} have no control group, so they may starve the daemons: {error}")
        return None


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.trial", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="how long the trial runs (default: 60)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="chooses operations and hosts")
    names = [operation.__name__ for operation in REPEATED]
    parser.add_argument("--only", action="append", choices=names, help="an operation to repeat (default: all)")
    arguments = parser.parse_args()
    operations = [operation for operation in REPEATED if operation.__name__ in (arguments.only or names)]
    if MISSING:
        parser.error(f"the trial needs network namespaces: {MISSING}")
    began, deadline = time.monotonic(), Deadline(arguments.minutes)
    directory = Path(tempfile.mkdtemp(prefix="trial-"))
    say(f"seed {arguments.seed}, starting from release {version_of(LAST)}, logs in {directory}")
    with contextlib.ExitStack() as stack:
        # First, so that they are removed after the rig has killed their members.
        holders_group, greedy_group = group_for(stack, "holders"), group_for(stack, "greedy processes")
        rig, monitor = stack.enter_context(Rig()), stack.enter_context(Monitor(directory))
        site = Site(rig, directory, monitor, greedy_group)
        try:
            site.create(holders_group)
            operate(site, operations, random.Random(arguments.seed), deadline)
        except Exception as error:  # noqa: BLE001 - the summary reports it
            traceback.print_exc()
            site.violation("trial failed", repr(error))
        site.collect_logs()
    print_summary(monitor.verdict, (time.monotonic() - began) / 60)
    return 1 if monitor.verdict.violations else 0


if __name__ == "__main__":
    sys.exit(main())
