"""The parts of the load table, and how it is printed."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict

from dlm.bench.load.clients import many_clients, overload
from dlm.bench.load.groups import many_groups, many_members
from dlm.bench.load.locks import many_locks, many_permits
from dlm.bench.load.operators import operators
from dlm.bench.load.watching import LoadRow
from dlm.bench.measuring import Bench
from vsync.bench.report.options import Options, Tell
from vsync.bench.report.rows import machine
from vsync.errors import VsyncError
from vsync.transport.config import TRANSPORTS, TransportConfig

__all__ = ["LOAD", "PARTS", "load"]

LOAD = "load"  #: all parts
#: Each part yields its rows: of all sizes with ``bench.options.full``, else of the smallest.
PARTS: dict[str, Callable[[Bench], Iterator[LoadRow]]] = {
    "load-permits": many_permits,
    "load-locks": many_locks,
    "load-clients": many_clients,
    "load-overload": overload,
    "load-groups": many_groups,
    "load-members": many_members,
    "load-commands": operators,
}
_LINE = "{:<39} {:>7} {:>7} {:>9} {:>7} {:>5}"


def load(options: Options, as_json: bool, tell: Tell) -> int:
    """Measure, and print each row when it is done. Return the exit code. Raises ``VsyncError``."""
    if wrong := [what for what in options.only if what != LOAD and what not in PARTS]:
        raise VsyncError(f"--only {wrong[0]}: the load table has the parts {', '.join(PARTS)}")
    transport, *more = options.transports or (TransportConfig().kind,)
    if more or transport not in TRANSPORTS:
        raise VsyncError(f"the load table is measured with one transport: {' or '.join(TRANSPORTS)}")
    bench, where = Bench(transport, options, tell), machine()
    rows = ((what, row) for what, part in PARTS.items() if options.wants(LOAD, what) for row in part(bench))
    if as_json:
        found = [{"what": what, **asdict(row)} for what, row in rows]
        print(json.dumps({"v": 1, "bench": LOAD, "transport": transport, **where, "rows": found}, indent=2))
        return 0
    _print("WORK", "SIZE", "TIME, S", "PAUSE, MS", "NET, MS", "VIEWS")
    for _, row in rows:
        _print(
            row.case, row.size, f"{row.seconds:.2f}", f"{row.pause_ms:.0f}", f"{row.net_ms:.0f}", row.view_changes
        )
        if row.note:
            print(f"  {row.note}", flush=True)
    print(f"{transport}, default timers, {where['cpus']} CPUs, Python {where['python']}")
    return 0


def _print(*cells: object) -> None:
    print(_LINE.format(*cells).rstrip(), flush=True)
