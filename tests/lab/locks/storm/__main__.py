"""``python -m tests.lab.locks.storm --nodes 5 --seconds 120 --seed 7``: judge the locks of a cluster under faults.

Exit codes: 0 every rule held, 1 one was broken (the folder with the evidence is kept and named), 2 usage, 130
interrupted.
"""

from __future__ import annotations

import argparse
import math
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

from tests.lab.locks.linear import Verdict
from tests.lab.locks.storm.faults import FAULTS
from tests.lab.locks.storm.losses import fates, revivals
from tests.lab.locks.storm.remote import RemoteStorm
from tests.lab.locks.storm.run import Plan, Storm
from tests.lab.locks.storm.space_faults import SPACE_FAULTS
from tests.lab.ring import corosync_cluster
from tests.lab.ring.network_namespaces import missing
from vsync.errors import VsyncError
from vsync.helpers.option_types import MAX_COUNT, SEED, duration, number, whole
from vsync.testing.local_cluster import KEEP_LEASES

CHOICES = FAULTS | SPACE_FAULTS


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    more = argparse.ArgumentParser(add_help=False)
    more.add_argument("--remote", action="store_true", help="clients on hosts of their own, whose cables are cut")
    more.add_argument("--spaces", action="store_true", help="with lockspaces, and operations on them as faults")
    more.add_argument(
        "--kept", action=argparse.BooleanOptionalAction, default=True, help="with the keep time of vsync init"
    )
    return run(parse(argv, "python -m tests.lab.locks.storm", [more]))


def run(args: argparse.Namespace) -> int:
    """Run a storm and return the exit code."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it was ignored by our parent, every exit code would be 0
    why = "as asked" if args.loopback else missing()
    plan = Plan(
        seed=args.seed, nodes=args.nodes, clients=args.clients, hot=args.names, fast=args.fast, rough=args.rough,
        namespaces=not why, pace=args.pace, stable=args.stable, transport=args.transport,
        spaces=getattr(args, "spaces", False) or any(name in SPACE_FAULTS for name in args.fault),
        keep_leases=KEEP_LEASES * getattr(args, "kept", True),
    )  # fmt: skip
    remote = getattr(args, "remote", False)
    if why and (remote or any(CHOICES[name].network for name in args.fault)):
        print(f"storm: these faults need network namespaces ({why})", file=sys.stderr)
        return 2
    folder = Path(args.folder or tempfile.mkdtemp(prefix="storm-"))
    folder.mkdir(parents=True, exist_ok=True)
    place = "in network namespaces" if plan.namespaces else f"on the loopback ({why})"
    print(f"seed {plan.seed}: {plan.nodes} nodes {place}, {plan.clients} clients, in {folder}", flush=True)
    began = time.monotonic()
    try:
        with (RemoteStorm if remote else Storm)(plan, folder) as storm:
            for name in args.fault:
                storm.strike(name)
            if not args.fault:
                storm.blow(args.seconds, args.rounds)
            verdict = storm.finish()
    except VsyncError as error:
        print(f"BROKEN: {error}\nevidence: {folder}", flush=True)
        return 1
    except KeyboardInterrupt:
        print(f"interrupted; what there is lies in {folder}", flush=True)
        return 130
    _tell(storm, verdict, time.monotonic() - began)
    if not verdict.good:
        print(f"evidence: {folder}", flush=True)
        return 1
    if args.folder is None:
        shutil.rmtree(folder, ignore_errors=True)
    return 0


def _tell(storm: Storm, verdict: Verdict, seconds: float) -> None:
    faults = ", ".join(f"{count} {name}" for name, count in sorted(storm.counts.items())) or "none"
    pause = max((after - before for before, after in pairwise(sorted(storm.notes.grants))), default=0) / 1e6
    print(f"faults       {sum(storm.counts.values())}: {faults}")
    if storm.plan.spaces:
        print(f"             operations on lockspaces that were refused: {storm.refusals}")
    print(f"grants       {verdict.grants} in {seconds:.0f} s, conversions {verdict.conversions}")
    print(f"             longest time without a grant {pause:.1f} s")
    print(f"not granted  {verdict.refused}; lost {verdict.lost}; of unknown outcome {verdict.unknown}")
    if storm.plan.keep_leases:
        moved, losses = fates(storm.notes.all)
        print(f"long locks   {moved} were valid in a later session; {losses.total()} were lost")
        print(f"             {revivals(storm.notes.all)} locks were valid again after a suspension")
        for (fault, reason, kept), count in sorted(losses.items()):
            print(f"             {count} {'kept' if kept else 'not kept'}, at the fault {fault!r}: {reason}")
    if verdict.good:
        print("good: linearizable, never held twice, fences rising, registers exact, everything free at the end")
    else:
        print(f"BROKEN: {len(verdict.problems)} problems\n{verdict.report()}")


def parse(
    argv: Sequence[str] | None, prog: str, more: Sequence[argparse.ArgumentParser] = (), **defaults: Any
) -> argparse.Namespace:
    """Parse the command line. ``more``: further options; ``defaults``: other ones than those of a storm."""
    parser = argparse.ArgumentParser(
        prog=prog,
        parents=more,
        description="Real daemons, real clients, faults of every kind; every history judged.",
        epilog="Exit codes: 0 everything held, 1 something broke, 2 usage. Namespaces need root.",
    )
    parser.add_argument("--seed", type=SEED, default=1, help="of clients and faults (default %(default)s)")
    parser.add_argument(
        "--seconds", type=duration(endless=True), default=60.0, help="begin no fault after so long (%(default)s)"
    )
    parser.add_argument(
        "--rounds", type=number(1, MAX_COUNT, endless=True), default=math.inf, help="nor after so many grants"
    )
    parser.add_argument("--nodes", type=whole(1, 250), default=3, help="default %(default)s")
    parser.add_argument(
        "--clients", type=whole(1, 10_000), default=5, help="number of clients (default %(default)s)"
    )
    parser.add_argument(
        "--names", type=whole(1, 10**7), default=3, help="names that all clients lock (default %(default)s)"
    )
    parser.add_argument(
        "--pace", type=duration(1e-9), default=0.01, help="mean pause of a client in seconds (%(default)s)"
    )
    parser.add_argument("--fast", action="store_true", help="short timers: more trouble in less time")
    parser.add_argument("--rough", action="store_true", help="faults on top of each other, often to all nodes")
    parser.add_argument("--stable", action="store_true", default=True, help='answer = "stable", the default')
    parser.add_argument("--delivery", action="store_false", dest="stable", help='answer = "delivery"')
    parser.add_argument("--transport", default="zmq", choices=("zmq", "udp", "corosync"), help="default zmq")
    parser.add_argument("--loopback", action="store_true", help="without a network that can be cut; needs no root")
    parser.add_argument(
        "--fault", action="append", default=[], choices=list(CHOICES), help="just these, in this order"
    )
    parser.add_argument("--folder", help="work here and keep everything (default: a temporary one)")
    parser.set_defaults(**defaults)
    args = parser.parse_args(argv)
    if args.transport == "corosync" and (why := "--loopback" if args.loopback else corosync_cluster.missing()):
        parser.error(f"corosync cannot run in network namespaces: {why}")
    for fault in args.fault:
        if CHOICES[fault].nodes > args.nodes:
            parser.error(f"{fault!r} needs {CHOICES[fault].nodes} nodes")
    return args


if __name__ == "__main__":
    sys.exit(main())
