"""``python -m tests.lab.lock_bench.overload``: the row ``overload``, with options for its conditions."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Sequence

import dlm
from tests.lab.lock_bench.compare.checkout import source_tree
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.overload.phases import OVERLOAD, PEER, USUAL, Conditions, overload
from tests.lab.lock_bench.peers.services import absent_peers
from tests.lab.ring_bench.command import report
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row
from vsync.errors import VsyncError
from vsync.helpers.option_types import whole
from vsync.transport.config import TransportConfig


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.overload",
        description="Measure granted locks against the offered load.",
    )
    add = parser.add_argument
    add("--local", action="store_true", help="the greedy program is a local client; needs root")
    add("--processes", type=whole(1, 100), default=USUAL.processes, help="of the greedy program (%(default)s)")
    add("--library", type=source_tree, default=USUAL.library, metavar="DIRECTORY", help="its checkout (this one)")
    add("--millicores", type=whole(10, 1000), default=USUAL.millicores, help="of each daemon (%(default)s)")
    add("--peers", action="store_true", help="also measure etcd, if it is installed")
    add("-n", "--rounds", type=whole(1, 1000), default=1, help="runs of each system (1)")
    add("--json", action="store_true", help="print JSON instead of a table")
    args = parser.parse_args(argv)
    conditions = Conditions(args.local, args.processes, args.library, args.millicores)

    def measure(options: Options, tell: Tell) -> tuple[Iterator[Row], dict[str, str]]:
        bench = Bench(TransportConfig().kind, options, tell)
        return overload(bench, conditions), absent_peers(options.peers, [PEER])

    options = Options([OVERLOAD], rounds=args.rounds, peers=args.peers)
    try:
        return report("locking", [OVERLOAD], options, measure, None, args.json, lambda t: print(t, file=sys.stderr))
    except (VsyncError, dlm.DLMError) as error:
        print(f"overload: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
