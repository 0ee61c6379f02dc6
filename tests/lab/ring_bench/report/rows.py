"""The results of a bench: samples of one measurement, and rows of a report for people and programs.

Beside the value of a row is that of a peer or of a floor (the bare hop), measured in the same run.
"""

from __future__ import annotations

import json
import os
import platform
import sys
import sysconfig
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from statistics import median
from typing import Any

from vsync.helpers.text_table import show_all

#: Options of Python's ``configure`` that change its speed.
BUILD_OPTIONS = ("--enable-optimizations", "--with-lto", "--with-pydebug", "--disable-gil")
COLUMNS = (
    "WHAT", "CASE", "NODES", "NET", "VIA", "SIZE", "CALLERS", "VALUE", "UNIT", "P50", "P99", "P99.9", "CPU/OP",
    "MSG/OP", "DAEMONS/OP", "HOPS/OP", "WAKES/OP", "PEER", "ITS VALUE", "RATIO",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Sample:
    """One measurement. ``value`` is in the unit of its row; the other fields may be missing.

    ``p50_us`` to ``p999_us``: of single operations. ``cpu_us``: of all our processes, for each operation.
    ``messages``: ordered messages of all nodes, for each operation. ``daemon_cpu_us``, ``token_hops``,
    ``wakeups``, ``frames``: of all daemons, for each operation.
    """

    value: float
    p50_us: float | None = None
    p99_us: float | None = None
    p999_us: float | None = None
    cpu_us: float | None = None
    messages: float | None = None
    daemon_cpu_us: float | None = None
    token_hops: float | None = None
    wakeups: float | None = None
    frames: float | None = None


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the report. ``ratio`` is ``value / peer_value``, of the same unit, size and number of callers."""

    what: str
    case: str
    nodes: int
    transport: str | None
    via: str | None
    size: int | None
    callers: int | None
    value: float
    unit: str
    p50_us: float | None = None
    p99_us: float | None = None
    p999_us: float | None = None
    cpu_us_per_op: float | None = None
    messages_per_op: float | None = None
    daemon_cpu_us_per_op: float | None = None
    token_hops_per_op: float | None = None
    wakeups_per_op: float | None = None
    peer: str | None = None
    peer_value: float | None = None
    ratio: float | None = None


def sample(times_us: Sequence[float], value: float | None = None, **more: float | None) -> Sample:
    """Return a sample from the times of single operations, at least one. ``value``: default: their median."""
    ordered = sorted(times_us)

    def at(share: float) -> float:
        return ordered[min(len(ordered) - 1, int(len(ordered) * share))]

    middle_us = median(ordered)
    return Sample(middle_us if value is None else value, middle_us, at(0.99), at(0.999), **more)


def sample_ms(times_ms: Sequence[float]) -> Sample:
    """Return the same from milliseconds, with their median as the value.

    A time below 0 counts as 0: it only shows that two clocks differ.
    """
    late = [max(0.0, each) for each in times_ms]
    return sample([each * 1000 for each in late], value=median(late))


def middle(samples: Sequence[Sample]) -> Sample:
    """Return the median of several measurements, field by field."""
    found: dict[str, Any] = {}
    for each in fields(Sample):
        known = [value for value in (getattr(one, each.name) for one in samples) if value is not None]
        found[each.name] = median(known) if known else None
    return Sample(**found)


def rows_of(row: Mapping[str, Any], own: Sample, peers: Mapping[str, Sample]) -> list[Row]:
    """Return one row for each peer, or one if there is none. ``row``: the fields of ``Row`` that say what it is."""
    figures: dict[str, Any] = {
        "value": _short(own.value),
        "p50_us": _short(own.p50_us),
        "p99_us": _short(own.p99_us),
        "p999_us": _short(own.p999_us),
        "cpu_us_per_op": _short(own.cpu_us),
        "messages_per_op": _short(own.messages),
        "daemon_cpu_us_per_op": _short(own.daemon_cpu_us),
        "token_hops_per_op": _short(own.token_hops),
        "wakeups_per_op": _short(own.wakeups),
    }
    if not peers:
        return [Row(**row, **figures)]
    return [
        Row(**row, **figures, peer=peer, peer_value=_short(of.value), ratio=_ratio(own.value, of.value))
        for peer, of in peers.items()
    ]


def _ratio(value: float, peer_value: float) -> Any:
    """Return the ratio, or ``None`` if the peer has 0."""
    return _short(value / peer_value) if peer_value else None


def _short(value: float | None) -> Any:
    """Round to four figures: more are noise."""
    return None if value is None else float(f"{value:.4g}")


# -- reports ---------------------------------------------------------------------------------------------------


def machine() -> dict[str, Any]:
    """Describe the machine."""
    python = {"python": platform.python_version(), "python_build": _python_build()}
    return {"machine": platform.machine(), "cpus": os.cpu_count(), **python}


def _python_build() -> str:
    """Describe this interpreter: builds of one version differ in speed."""
    configured = sysconfig.get_config_var("CONFIG_ARGS") or ""
    made = platform.python_implementation(), os.path.realpath(sys.executable), platform.python_compiler()
    return ", ".join((*made, *(option for option in BUILD_OPTIONS if option in configured)))


def row_text(row: Row) -> str:
    """Return a row as one line that needs no heading."""
    return ", ".join(f"{key} {_cell(value)}" for key, value in asdict(row).items() if value is not None)


def to_json(bench: str, rows: Iterable[Row], rounds: int, absent: Mapping[str, str], complete: bool = True) -> str:
    """Return one object. ``absent``: peers that were not measured, and why."""
    results = [asdict(row) for row in rows]
    head = {"v": 1, "bench": bench, "rounds": rounds, "complete": complete, **machine()}
    return json.dumps({**head, "absent": dict(absent), "results": results}, indent=2)


def print_rows(rows: Sequence[Row], rounds: int, absent: Mapping[str, str], complete: bool = True) -> None:
    """Print a table of the columns that have a value in any row; times in µs."""
    cells = [[_cell(value) for value in asdict(row).values()] for row in rows]
    used = [at for at in range(len(COLUMNS)) if any(row[at] != "-" for row in cells)]
    if rows:
        show_all([COLUMNS[at] for at in used], [[row[at] for at in used] for row in cells])
    where = machine()
    print(
        f"median of {rounds}; times in µs; {where['cpus']} CPUs, Python {where['python']} ({where['python_build']})"
    )
    if not complete:
        print("the run was cut short: rows are missing")
    for peer, why in absent.items():
        print(f"{peer}: not measured: {why}")


def _cell(value: Any) -> str:
    if value is None or value == "":
        return "-"
    if isinstance(value, float):
        return f"{value:.0f}" if value >= 1000 else f"{value:.4g}"
    return str(value)
