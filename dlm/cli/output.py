"""What commands print: plain columns in pipes and logs, rich tables on a terminal, JSON for programs.

Each cell is one line of text, whatever users have put into it (``vsync.text``).
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Sequence
from typing import Any

import click

import dlm
from dlm.types.names import name_text
from vsync.text import one_line
from vsync.text_table import say

__all__ = ["in_space", "json_option", "print_json", "print_lock", "print_locks", "print_table"]

SCHEMA = 1  #: "v" in JSON
LOCK_COLUMNS = ("RESOURCE", "MODE", "HOLDERS", "WAITERS", "FENCE", "VALUE", "STATE", "OWNER", "PROGRAMS")

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
in_space = click.option(
    "--space", "space_name", default="default", metavar="SPACE", help="The lockspace; see dlm space ls."
)


def print_json(**content: Any) -> None:
    """Print one JSON object, with the version of its schema first."""
    click.echo(json.dumps({"v": SCHEMA, **content}))


def print_locks(rows: Iterable[dlm.LockInfo]) -> None:
    """Print the table of ``dlm ls``, one line for each name."""
    print_table(LOCK_COLUMNS, [_lock_cells(row) for row in rows])


def print_lock(info: dlm.LockInfo) -> None:
    """Print one name and its queues, for ``dlm show``."""
    cells = dict(zip(LOCK_COLUMNS, _lock_cells(info), strict=True))
    for title in ("RESOURCE", "MODE", "FENCE", "VALUE", "STATE", "OWNER"):
        say(f"{title.lower() + ':':<10} {_text(cells[title])}")
    if info.value:
        say(f"contents:  {_text(name_text(info.value))}")
    if info.holders is None:
        click.echo(f"queues:    only node {info.owner} knows them")
        return
    queues = {"held": info.holders, "converting": info.converting or (), "waiting": info.waiters or ()}
    rows = [
        (queue, one.node, one.pid, one.program or None, one.mode, one.asked, one.fence)
        for queue, members in queues.items()
        for one in members
    ]
    click.echo("")
    print_table(("QUEUE", "NODE", "PID", "PROGRAM", "MODE", "ASKED", "FENCE"), rows)


def _lock_cells(row: dlm.LockInfo) -> tuple[object, ...]:
    """Return the columns of one name."""
    waiting = None if row.waiters is None else (row.converting or ()) + row.waiters
    value = None if row.value_valid is None else "valid" if row.value_valid else "invalid"
    queues = _queue(row.holders), _queue(waiting)
    holding = (*(row.holders or ()), *(row.converting or ()))
    programs = ",".join(dict.fromkeys(one.program for one in holding if one.program))
    return name_text(row.name), row.mode, *queues, row.fence, value, row.state, row.owner, programs or None


def _queue(queue: tuple[dlm.Holder, ...] | None) -> str:
    if queue is None:
        return "?"  # the owner of the name could not be asked
    return " ".join(map(str, queue)) or "-"


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table to standard output. The title line is printed even if there are no rows."""
    lines = [[_text(cell) for cell in row] for row in rows]
    if sys.stdout.isatty() and os.environ.get("TERM") != "dumb":
        _print_rich(columns, lines)
        return
    widths = [max(map(len, cells)) for cells in zip(columns, *lines, strict=True)]
    for cells in (columns, *lines):
        line = "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        print(line.rstrip())


def _text(cell: object) -> str:
    """Return a cell as one line of text: a mode by its name, and a dash for ``None`` and 0."""
    if isinstance(cell, dlm.Mode):
        return cell.name
    return "-" if cell is None or cell == 0 else one_line(str(cell))


def _print_rich(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(*columns, box=None, header_style="bold", pad_edge=False)
    for cells in rows:
        table.add_row(*(Text(cell) for cell in cells))
    Console().print(table)  # honours NO_COLOR
