"""The parts of the load table, and how it is printed."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict

from tests.lab.lock_bench.load.clients import many_clients, overload
from tests.lab.lock_bench.load.full_stop import full_restart, full_stop
from tests.lab.lock_bench.load.groups import many_groups, many_members
from tests.lab.lock_bench.load.holders import local_holders, remote_holders
from tests.lab.lock_bench.load.locks import many_locks, many_permits
from tests.lab.lock_bench.load.operators import operators
from tests.lab.lock_bench.load.restarts import many_remote_clients, restart
from tests.lab.lock_bench.load.waiters import many_waiters
from tests.lab.lock_bench.load.watching import LoadRow
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.progress import Progress
from tests.lab.ring_bench.report.rows import machine
from vsync.errors import VsyncError
from vsync.transport.config import TRANSPORTS, TransportConfig

LOAD = "load"  #: all parts
#: Each part yields its rows: of all sizes with ``bench.options.full``, else of the small ones.
PARTS: dict[str, Callable[[Bench], Iterator[LoadRow]]] = {
    "load-permits": many_permits,
    "load-locks": many_locks,
    "load-clients": many_clients,
    "load-remote": many_remote_clients,
    "load-restart": restart,
    "load-holders": local_holders,
    "load-remote-holders": remote_holders,
    "load-full-stop": full_stop,
    "load-full-restart": full_restart,
    "load-overload": overload,
    "load-groups": many_groups,
    "load-members": many_members,
    "load-commands": operators,
    "load-waiters": many_waiters,
}
_LINE = "{:<39} {:>7} {:>7} {:>9} {:>7} {:>5}"
_RING_LINE = "{:<33} {:>6} {:>7} {:>9} {:>8} {:>11}"


def load(options: Options, as_json: bool, tell: Tell) -> int:
    """Measure, and print each row when it is done. Return the exit code. Raises ``VsyncError``."""
    if wrong := [what for what in options.only if what != LOAD and what not in PARTS]:
        raise VsyncError(f"--only {wrong[0]}: the load table has the parts {', '.join(PARTS)}")
    transport, *more = options.transports or (TransportConfig().kind,)
    if more or transport not in TRANSPORTS:
        raise VsyncError(f"the load table is measured with one transport: {' or '.join(TRANSPORTS)}")
    rows, where = _rows(transport, options, tell), machine()
    if as_json:
        found = [{"what": what, **asdict(row)} for what, row in rows]
        print(json.dumps({"v": 1, "bench": LOAD, "transport": transport, **where, "rows": found}, indent=2))
        return 0
    last_head = ""
    for _, row in rows:
        head, line = _lines(row)
        if head != last_head:
            print(last_head := head)
        print(line, flush=True)
        if row.note:
            print(f"  {row.note}", flush=True)
    print(f"{transport}, default timers, {where['cpus']} CPUs, Python {where['python']}")
    return 0


def _rows(transport: str, options: Options, tell: Tell) -> Iterator[tuple[str, LoadRow]]:
    """Yield each row with the name of its part. The line of progress is empty then."""
    with Progress(tell) as progress:
        for what, part in PARTS.items():
            for row in part(Bench(transport, options, progress)) if options.wants(LOAD, what) else ():
                progress.clear()
                yield what, row


def _lines(row: LoadRow) -> tuple[str, str]:
    """Return the head of the row's columns, and the row."""
    cells = {"WORK": row.case, "SIZE": row.size, "TIME, S": f"{row.seconds:.2f}", "PAUSE, MS": round(row.pause_ms)}
    if row.ring_ms is None:
        layout = _LINE
        cells |= {"NET, MS": round(row.net_ms), "VIEWS": row.view_changes}
    else:
        layout = _RING_LINE
        cells |= {"RING, MS": round(row.ring_ms), "EXTRA VIEWS": row.extra_views}
    return layout.format(*cells), layout.format(*cells.values())
