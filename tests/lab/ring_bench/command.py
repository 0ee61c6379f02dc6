"""The commands of ``ring_bench``: measure, print the results, and describe the machine."""

from __future__ import annotations

import contextlib
import json
import signal
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from tests.lab.ring import network_namespaces as netns
from tests.lab.ring_bench.corosync import cluster as corosync
from tests.lab.ring_bench.failover import cables
from tests.lab.ring_bench.failover.link_cut import summary, watch_a_cut
from tests.lab.ring_bench.failover.subject import CabledSubject, LocalSubject
from tests.lab.ring_bench.failover.view_change import CABLE_FAULTS, FAULTS, Measured, measure, measure_cables
from tests.lab.ring_bench.report.chart import write_svg
from tests.lab.ring_bench.report.floors import without_floor, without_floors
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.progress import Progress
from tests.lab.ring_bench.report.rows import Row, machine, print_rows, row_text, to_json
from vsync.errors import VsyncError
from vsync.helpers.text_table import show_all
from vsync.transport.config import TRANSPORTS

Asked = TypeVar("Asked", bound=Options)

#: What is shown of ``summary``.
LINK_ROWS = {
    "longest_ms": "longest time from submission to delivery, ms",
    "before_ms": "the same before the cut, ms",
    "messages": "messages sent",
    "wrong": "deliveries lost or out of order",
    "view_changes": "view changes",
}


def report(
    bench: str,
    whats: Sequence[str],
    options: Asked,
    measure: Callable[[Asked, Tell], tuple[Iterable[Row], dict[str, str]]],
    plot: Path | None,
    as_json: bool,
    tell: Tell,
) -> int:
    """Measure, print the rows, and draw them if that is wanted. Return the exit code.

    ``whats``: the rows that this bench has. Raises ``VsyncError`` if another one is wanted, or if the picture
    cannot be written. If an error or a signal cuts the run short, the rows so far are printed.
    """
    wrong = [what for what in options.only if what not in whats]
    if wrong:
        raise VsyncError(f"--only {wrong[0]}: this bench measures {', '.join(whats)}")
    progress = Progress(tell)
    coming, absent = measure(replace(options, transports=_known(options.transports)), progress)
    floors = as_json or options.full or bool(options.only)
    rows: list[Row] = []
    complete = False
    try:
        with progress, _exit_on_sigterm():
            for row in coming:
                rows.append(row)
                progress.result(f"result: {row_text(row if floors else without_floor(row))}")
        complete = True
    finally:
        rows = rows if floors else without_floors(rows)
        if as_json and (rows or complete):
            print(to_json(bench, rows, options.rounds, absent, complete))
        elif rows or complete:
            print_rows(rows, options.rounds, absent, complete)
    if plot is not None:
        write_svg(rows, f"{bench}, {options.rounds} rounds: how much better than the peer", plot)
    return 0


@contextlib.contextmanager
def _exit_on_sigterm() -> Iterator[None]:
    """Let the first SIGTERM raise ``SystemExit``. ``timeout`` sends a second one during the cleanup."""

    def leave(number: int, frame: object) -> None:
        signal.signal(number, lambda *_: None)
        raise SystemExit(128 + number)

    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, leave))
        yield


def _known(wanted: Sequence[str]) -> Sequence[str]:
    """Return the transports that are wanted, by default all. Raises ``VsyncError`` for an unknown one."""
    unknown = [transport for transport in wanted if transport not in TRANSPORTS]
    if unknown:
        raise VsyncError(f"transport {unknown[0]} is not available here; there is {', '.join(TRANSPORTS)}")
    return wanted or TRANSPORTS


def view_change(rounds: int, wanted: Sequence[str], peers: bool, as_json: bool, tell: Tell) -> int:
    """Run the command ``view-change``. Return the exit code. Raises ``VsyncError``."""
    transports = _known(wanted)
    no_namespaces = netns.missing()
    absent = corosync.missing() if peers else "not asked for"
    with Progress(tell) as progress:
        measured = [_own(transport, rounds, not no_namespaces, progress) for transport in transports]
        if not absent:
            with corosync.CorosyncSubject() as peer:
                measured.append(measure("corosync", peer, rounds, progress))
                measure_cables(measured[-1], peer, rounds, progress)
    _print(measured, rounds, {"cables": no_namespaces, "corosync": absent}, as_json)
    return 0


def _own(transport: str, rounds: int, namespaces: bool, tell: Tell) -> Measured:
    subject = LocalSubject(settings={"transport": transport})
    with subject:
        measured = measure(f"vsyncd {transport}", subject, rounds, tell)
    if namespaces:
        with CabledSubject(prefix="vscab", net="10.98", transport=transport) as cabled:
            measure_cables(measured, cabled, rounds, tell)
    for number in range(rounds):
        tell(f"{measured.subject}: one of two links, cut {number + 1} of {rounds}")
        with (cables.namespaces if namespaces else cables.relays)(transport) as (cluster, links):
            measured.link_cuts.append(watch_a_cut(cluster, links))
    return measured


def _print(measured: Sequence[Measured], rounds: int, absent: Mapping[str, str], as_json: bool) -> None:
    where = machine()
    if as_json:
        results = [m.to_json() for m in measured]
        answer: dict[str, Any] = {"v": 1, "bench": "view-change", "rounds": rounds, **where, "results": results}
        print(json.dumps({**answer, **{what: why or "measured" for what, why in absent.items()}}, indent=2))
        return
    columns = [m.subject for m in measured]
    rows = [(text, *(_ms(m.median(fault)) for m in measured)) for fault, text in (FAULTS | CABLE_FAULTS).items()]
    show_all((f"MEDIAN OF {rounds}, MS", *columns), rows)
    print()
    cuts = [summary(m.link_cuts) if m.link_cuts else {} for m in measured]
    show_all(
        (f"ONE OF TWO LINKS CUT, {rounds} TIMES", *columns),
        [(text, *(_cell(cut.get(key)) for cut in cuts)) for key, text in LINK_ROWS.items()],
    )
    print(f"3 nodes, default timers, {where['cpus']} CPUs, Python {where['python']}")
    for what, why in absent.items():
        if why:
            print(f"{what}: not measured: {why}")


def _cell(value: float | int | None) -> str:
    return "-" if value is None else str(value)


def _ms(value: float | None) -> str:
    return "-" if value is None else f"{value:.1f}"
