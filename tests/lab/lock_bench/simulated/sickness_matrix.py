"""What do programs on healthy hosts notice while a minority of the hosts is sick?

Each host holds a lock, and a bystander on a healthy host locks a new name every 100 ms. Time is virtual.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import mean
from typing import NamedTuple

from tests.lab.lock_bench.simulated.lab import MS, S
from tests.lab.lock_bench.simulated.program import Grant, Program
from tests.lab.lock_bench.simulated.sick_lab import SickLab
from tests.lab.lock_bench.simulated.sicknesses import ONE_PAUSE, SICKNESSES
from vsync.helpers.option_types import whole
from vsync.types.timing import Timing

_DEFAULT = Timing(keep=10 * S)
TIMERS = {"default": _DEFAULT, "fast": replace(_DEFAULT, token=250 * MS, token_retransmit=80 * MS, hold=60 * MS)}
PAUSE = 100 * MS  #: of the bystander, after each lock
NOTICEABLE = 300 * MS  #: during a longer wait the bystander counts as not served


class Outcome(NamedTuple):
    """The result of one run."""

    healthy_lapsed: bool
    sick_lapsed: bool
    longest_wait: int  #: µs
    served: float  #: share of the time


def measure(name: str, nodes: int, seed: int, timers: str = "default", seconds: int = 20) -> Outcome:
    """Run one sickness. The seed chooses the hosts, the moment and the kind of links."""
    lab, sickness, span = SickLab(nodes, "stable", seed, TIMERS[timers]), SICKNESSES[name], seconds * S
    hosts = lab.rng.sample(lab.watched, nodes)
    sick, healthy = hosts[: sickness.hosts], hosts[sickness.hosts :]
    grants: list[Grant] = []
    for host in hosts:
        Program(lab, host, grants).pair(lab.new_name(), hold=span + 60 * S)
    lab.wait(lambda: len(grants) == nodes, "the holders get no locks")
    Program(lab, healthy[0], grants).repeat(lab.new_name, pause=lambda: PAUSE)
    lab.run(lab.rng.randint(2 * PAUSE, 6 * PAUSE))
    for host in hosts:
        host.watch()
    lab.play(sickness.course(lab, *sick))
    lab.run(span)
    unfinished = lab.clock.now - grants[-1].released - PAUSE
    waits = [unfinished, *(grant.granted - grant.asked for grant in grants[nodes:])]
    return Outcome(
        healthy_lapsed=any(host.has_lapsed() for host in healthy),
        sick_lapsed=any(host.has_lapsed() for host in sick),
        longest_wait=max(waits),
        served=1 - min(span, sum(wait for wait in waits if wait > NOTICEABLE)) / span,
    )


def _served(runs: Sequence[Outcome]) -> float:
    return mean(run.served for run in runs)


def _summary(rows: Mapping[tuple[str, int], list[Outcome]]) -> dict[str, str]:
    runs = [run for row in rows.values() for run in row]
    waits = [run.longest_wait for (name, _), row in rows.items() if SICKNESSES[name].hosts == 1 for run in row]
    pauses = [run.sick_lapsed for (name, _), row in rows.items() if name == ONE_PAUSE for run in row]
    return {
        "runs in which a healthy holder lapses": f"{sum(run.healthy_lapsed for run in runs)} of {len(runs)}",
        "longest wait with one sick host": f"{max(waits) / S:.2f} s" if waits else "-",
        "time served: mean; worst row": f"{_served(runs):.0%}; {min(map(_served, rows.values())):.0%}",
        f"{ONE_PAUSE} costs ordinary locks": f"{sum(pauses)} of {len(pauses)}" if pauses else "-",
    }


def _line(timers: str, name: str, nodes: int, runs: Sequence[Outcome]) -> str:
    lapsed, wait = sum(run.healthy_lapsed for run in runs), max(run.longest_wait for run in runs)
    return f"{timers:9}{name:34}{nodes:5}{lapsed:8}{wait // MS:9}{_served(runs):8.0%}"


def main(argv: Sequence[str] | None = None) -> int:
    """Print a row for each sickness and size, and a summary. Return 1 if a healthy holder has lapsed."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.simulated.sickness_matrix", description=__doc__
    )
    parser.add_argument("--only", default="", metavar="TEXT", help="only sicknesses with this in their name")
    parser.add_argument("--nodes", type=whole(3, 32), nargs="+", default=[3, 5], help="sizes (default 3 5)")
    parser.add_argument("--timers", choices=TIMERS, nargs="+", default=list(TIMERS), help="(default: both)")
    parser.add_argument("--runs", type=whole(1, 1_000), default=2, help="runs for each row (default 2)")
    parser.add_argument("--seconds", type=whole(1, 600), default=20, help="length of a sickness (default 20)")
    args = parser.parse_args(argv)
    names = [name for name in SICKNESSES if args.only in name]
    cases = [(name, nodes) for name in names for nodes in args.nodes if nodes >= SICKNESSES[name].least_nodes]
    if not cases:
        parser.error("no sickness has that name and fits that number of nodes")
    print(f"{'TIMERS':9}{'SICKNESS':34}NODES  LAPSED  WAIT ms  SERVED")
    summaries, has_lapsed = [], False
    for timers in args.timers:
        rows = {}
        for case in cases:
            rows[case] = [measure(*case, seed, timers, args.seconds) for seed in range(args.runs)]
            has_lapsed |= any(run.healthy_lapsed for run in rows[case])
            print(_line(timers, *case, rows[case]), flush=True)
        summaries.append({"": f"{timers} timers", **_summary(rows)})
    print()
    for label in summaries[0]:
        print(label.ljust(41) + "".join(summary[label].rjust(16) for summary in summaries))
    return int(has_lapsed)


if __name__ == "__main__":
    sys.exit(main())
