"""``python -m tests.lab.locks.soak``. Exit codes are those of ``tests.lab.locks.storm``.

``--mixed`` runs 200 clients for an hour, and also judges waiters and growth. ``--new-names`` uses every feature
for half an hour, and judges growth. Without these the command is a storm on the loopback with other defaults: many
names, busy clients, and no end but 10,000 grants.
"""

from __future__ import annotations

import argparse
import math
import signal
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.lab.locks.soak import new_names
from tests.lab.locks.soak.faults import NEED_ROOT
from tests.lab.locks.soak.plan import PROBLEMS, SoakPlan, append
from tests.lab.locks.soak.run import Soak
from tests.lab.locks.soak.verdict import judge_folder
from tests.lab.locks.storm import __main__ as storm
from tests.lab.ring.network_namespaces import missing
from vsync.errors import VsyncError

PROG = "python -m tests.lab.locks.soak"
CLIENTS_PER_KEPT_NAME = 16


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    own = argparse.ArgumentParser(PROG, add_help=False)
    own.add_argument("--mixed", action="store_true", help="200 clients of many kinds for an hour; nothing may grow")
    own.add_argument("--judge", type=Path, metavar="FOLDER", help="judge again what --mixed has left there")
    own.add_argument("--new-names", action="store_true", help="every feature with new names; nothing may grow")
    chosen, _ = own.parse_known_args(argv)
    if chosen.new_names:
        args = storm.parse(argv, PROG, [own], seconds=1800.0)
        if args.nodes < 3 or args.mixed or args.judge or args.rough or args.fault:
            return _refuse("--new-names needs at least 3 nodes, and takes no --mixed, --judge, --rough or --fault")
        return _in_folder(args, _new_names)
    if chosen.mixed or chosen.judge:
        args = storm.parse(argv, PROG, [own], pace=4.0, clients=200, names=20, seconds=3600.0)
        return _judge(args.judge) if args.judge else _mixed(args)
    args = storm.parse(argv, PROG, [own], loopback=True, pace=0.001, clients=4, names=50, seconds=math.inf)
    if args.seconds == args.rounds == math.inf:
        args.rounds = 10_000
    return storm.run(args)


def _mixed(args: argparse.Namespace) -> int:
    if args.nodes < 3 or args.clients < 2 or args.rough or args.fault:
        return _refuse("--mixed needs at least 3 nodes and 2 clients, and takes neither --rough nor --fault")
    return _in_folder(args, _with_faults)


def _in_folder(args: argparse.Namespace, soak: Callable[[argparse.Namespace, Path], int]) -> int:
    folder = Path(args.folder or tempfile.mkdtemp(prefix="soak-")).absolute()
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if any(folder.iterdir()):
            return _refuse(f"{folder} is not empty")
    except OSError as error:
        return _refuse(f"{folder} cannot be used: {error.strerror}")
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it was ignored by our parent, every exit code would be 0
    try:
        return soak(args, folder)
    except KeyboardInterrupt:
        print(f"interrupted; what there is lies in {folder}", flush=True)
        return 130


def _new_names(args: argparse.Namespace, folder: Path) -> int:
    print(f"{args.nodes} nodes on the loopback, in {folder}", flush=True)
    try:
        return 0 if new_names.judge(new_names.run(folder, args.nodes, args.seconds)) else 1
    except VsyncError as error:
        print(f"BROKEN: {error}")
        return 1


def _with_faults(args: argparse.Namespace, folder: Path) -> int:
    why = "as asked" if args.loopback else missing()
    plan = SoakPlan(
        seed=args.seed, nodes=args.nodes, clients=args.clients, hot=args.names, fast=args.fast, pace=args.pace,
        kept=math.ceil(args.clients / CLIENTS_PER_KEPT_NAME), namespaces=not why, stable=args.stable,
        transport=args.transport,
    )  # fmt: skip
    place = f"on the loopback ({why}), without {' and '.join(NEED_ROOT)}" if why else "in network namespaces"
    print(f"seed {plan.seed}: {plan.nodes} nodes {place}, {plan.clients} clients, in {folder}", flush=True)
    try:
        with Soak(plan, folder) as soak:
            soak.blow(args.seconds, args.rounds)
            soak.end()
    except VsyncError as error:
        append(folder / PROBLEMS, ["run", str(error)])
    return _judge(folder)


def _judge(folder: Path) -> int:
    try:
        return 0 if judge_folder(folder) else 1
    except (OSError, ValueError) as error:
        return _refuse(f"{folder} has no soak that can be judged: {error}")


def _refuse(text: str) -> int:
    print(f"soak: {text}", file=sys.stderr)
    return 2
