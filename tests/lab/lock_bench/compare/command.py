"""The command line, the turns, and the table of ratios."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

import dlm
from tests.lab.lock_bench.compare.checkout import CheckoutCluster, library_of, source_tree
from tests.lab.lock_bench.compare.loads import DEFAULT_LOADS, LOADS, RATE, Load, Site
from tests.lab.lock_bench.measuring import Daemons
from tests.lab.lock_bench.peers.services import Server, absent_peers, present_peers
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.report.rounds import Measure, take_turns
from tests.lab.ring_bench.report.rows import Sample, middle
from vsync.errors import VsyncError
from vsync.helpers.option_types import duration, whole
from vsync.helpers.text_table import show_all
from vsync.transport.config import TRANSPORTS, TransportConfig

PEERS = ("etcd-grpc", "redlock", "postgres")
WARM_UP_ROUNDS = 2


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    args = _parser().parse_args(argv)
    transports = list(dict.fromkeys(args.transports or [TransportConfig().kind]))
    base, *others = args.trees
    checkouts = [(base, transports[0]), *((tree, transport) for tree in others for transport in transports)]
    try:
        with ExitStack() as stack:
            servers = [stack.enter_context(Server(peer)) for peer in present_peers(args.peers, PEERS)]
            for name in args.only or DEFAULT_LOADS:
                _print_table(name, _measure(LOADS[name], checkouts, servers, args.rounds, args.turn))
    except (VsyncError, dlm.DLMError, TimeoutError) as error:
        print(f"compare: {error}", file=sys.stderr)
        return 1
    for peer, why in absent_peers(True, PEERS if args.peers else ()).items():
        print(f"{peer}: not measured: {why}")
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.compare",
        description="Compare checkouts, each with its own daemons and client library, and other lock services.",
    )
    add = parser.add_argument
    add("trees", nargs="+", type=source_tree, metavar="DIRECTORY", help="the first is the base")
    add("--only", action="append", choices=LOADS, metavar="LOAD", help=f"{', '.join(LOADS)} (the first four)")
    add("-t", "--transport", action="append", dest="transports", choices=TRANSPORTS, help="the base uses the first")
    add("--peers", action="store_true", help="also measure etcd, Redlock and PostgreSQL, if they are installed")
    add("-n", "--rounds", type=whole(1, 10_000), default=9, help="turns of each system (9)")
    add("--turn", type=duration(high=60), default=0.5, metavar="TIME", help="the length of a turn (0.5s)")
    return parser


def _measure(
    load: Load, checkouts: Sequence[tuple[Path, str]], servers: Sequence[Server], rounds: int, seconds: float
) -> dict[str, list[Sample]]:
    """Return the samples of each system. Clusters are new, so that they have no names left from another load."""
    with ExitStack() as stack:
        entrants: dict[str, Measure] = {}
        for tree, transport in checkouts:
            name = f"{tree} {transport}"
            while name in entrants:  # the same directory is given twice to estimate the noise
                name += "'"
            site = _start_site(stack, tree, transport, load.remote)
            stack.enter_context(library_of(tree))
            entrants[name] = load.at_site(stack, site, seconds)
        if load.at_peer is not None:
            entrants |= {server.peer: load.at_peer(stack, server, seconds) for server in servers}
        take_turns(entrants, WARM_UP_ROUNDS)
        return take_turns(entrants, rounds)


def _start_site(stack: ExitStack, tree: Path, transport: str, remote: bool) -> Site:
    cluster = CheckoutCluster(tree, transport)
    remote_url = RemoteAccess(cluster).url(cluster.names[0]) if remote else ""
    stack.enter_context(cluster)
    clients = [stack.enter_context(closing(dlm.connect(node.url))) for node in cluster.nodes]
    return Site(cluster, Daemons(cluster.nodes, clients), remote_url)


def speedups(own: Sequence[Sample], other: Sequence[Sample], unit: str) -> list[float]:
    """Return how many times better ``own`` was than ``other`` in each round.

    The speed of a machine drifts, so a value is compared only with the value of the same round.
    """
    numerators, denominators = (own, other) if unit == RATE else (other, own)
    rounds = zip(numerators, denominators, strict=True)
    return [above.value / below.value if below.value else float("inf") for above, below in rounds]


def _print_table(load: str, found: Mapping[str, Sequence[Sample]]) -> None:
    unit, base = LOADS[load].unit, next(iter(found.values()))
    peers = [name for name in found if name in PEERS]
    rows = []
    for name, samples in found.items():
        typical, over_base = middle(samples), speedups(samples, base, unit)
        ratios = [f"{median(over_base):.2f}", f"{min(over_base):.2f}-{max(over_base):.2f}"]
        ratios += [f"{median(speedups(samples, found[peer], unit)):.2f}" for peer in peers]
        costs = typical.daemon_cpu_us, typical.wakeups, typical.token_hops, typical.messages or None
        rows.append([load, name, _figure(typical.value), unit, *ratios, *map(_figure, costs)])
    ratio_columns = ["SPEEDUP", "RANGE", *(f"VS {peer}" for peer in peers)]
    cost_columns = ["DAEMONS/OP", "WAKES/OP", "HOPS/OP", "MSG/OP"]
    show_all(["LOAD", "SYSTEM", "VALUE", "UNIT", *ratio_columns, *cost_columns], rows)
    print(flush=True)


def _figure(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:.0f}" if value >= 100 else f"{value:.2f}"
