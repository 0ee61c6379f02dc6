"""What commands print: tables for people, JSON for programs.

Each cell is one line of text, whatever users have put into it (``vsync.helpers.text``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

import dlm
from dlm.client.session import inspection
from dlm.types.locks import ShortRow, whole
from dlm.types.names import NO_NAMES, name_bytes, name_text
from vsync.flows.flow import run
from vsync.helpers.json_output import json_text
from vsync.helpers.text import as_word, duration, process_text
from vsync.helpers.text_table import say, show

LOCK_COLUMNS = ("RESOURCE", "MODE", "HOLDERS", "WAITERS", "FENCE", "VALUE", "PROGRAMS")
_NAME, _FENCE = LOCK_COLUMNS.index("RESOURCE"), LOCK_COLUMNS.index("FENCE")

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
fresh_option = click.option(
    "--fresh",
    is_flag=True,
    help="Include even the most recent grants. This requires quorum; without it, the exit code is 3.",
)
in_space = click.option(
    "--space",
    "space_name",
    default="default",
    metavar="SPACE",
    help='The lockspace to use. "dlm space ls" lists the lockspaces.',
)


def print_json(**content: Any) -> None:
    """Print one JSON object, with the version of its schema first."""
    click.echo(json_text(content))


def print_locks(rows: Iterable[tuple[dlm.LockInfo | ShortRow, str | None]], nodes: Mapping[int, str]) -> None:
    """Print the table of ``dlm ls``. A recipe's row comes with its kind. ``nodes`` has the names of nodes by id."""
    table = []
    by_holder: dict[tuple[Any, ...], list[str]] = {}  # the short rows of one holder differ in only two cells
    for row, kind in rows:
        if isinstance(row, ShortRow):
            if (holder := row[row.HOLDER]) not in by_holder:
                by_holder[holder] = list(map(_text, _lock_cells(whole(row), nodes)))
            cells = by_holder[holder].copy()
            cells[_NAME], cells[_FENCE] = name_text(row.name), str(row.fence)
        else:
            cells = list(map(_text, _lock_cells(row, nodes, kind)))
        table.append(cells)
    show(LOCK_COLUMNS, table, spare=("VALUE", "FENCE"), numbers_right=False)


def print_recorded_locks(rows: Iterable[dlm.LockInfo]) -> None:
    """Print the table of ``dlm replay --state``. Its cells are those of the release that made the recording."""
    columns = (*LOCK_COLUMNS[:-1], "STATE", "OWNER", LOCK_COLUMNS[-1])
    table = []
    for row in rows:
        *cells, programs = _lock_cells(row, NO_NAMES)
        table.append((*cells, row.state, row.owner, programs))
    print_table(columns, table, spare=("OWNER", "STATE", "VALUE", "FENCE"))


def where_queues_are(state: str, owner: int | None, nodes: Mapping[int, str]) -> str:
    """Return the state of a name in plain words: people take ``shared`` for the lock mode."""
    node = nodes.get(owner or 0, owner)
    if state == "private":
        return f"at node {node} alone"
    return f"on their way from node {node} to all nodes" if state == "handover" else "at all nodes"


def print_lock(info: dlm.LockInfo, nodes: Mapping[int, str], ages: HoldAges) -> None:
    """Print one name and its queues, for ``dlm show``."""
    cells = dict(zip(LOCK_COLUMNS, _lock_cells(info, nodes), strict=True))
    for title in ("RESOURCE", "MODE", "FENCE", "VALUE"):
        say(f"{title.lower() + ':':<10} {_text(cells[title])}")
    if info.value:
        say(f"contents:  {_text(name_text(info.value))}")
    if info.holders is None:
        say(f"queues:    only node {nodes.get(info.owner or 0, info.owner)} knows them")
        return
    say(f"queues:    {where_queues_are(info.state, info.owner, nodes)}")
    queues = {"held": info.holders, "converting": info.converting or (), "waiting": info.waiters or ()}
    rows = [
        (
            _state(one, queue),
            nodes.get(one.node, one.node),
            one.pid,
            one.program or None,
            one.mode,
            one.asked,
            one.fence,
            ages.of(info.name, one) if one.mode is not None and one.fence else None,
        )
        for queue, members in queues.items()
        for one in members
    ]
    click.echo("")
    print_table(("QUEUE", "NODE", "PID", "PROGRAM", "MODE", "ASKED", "FENCE", "HELD FOR"), rows)


def _state(lock: dlm.Holder, queue: str) -> str:
    if lock.pinned or lock.anchor:
        return lock.text()
    return "parked" if lock.parked else f"{queue}, kept" if lock.kept else queue


def _lock_cells(row: dlm.LockInfo, nodes: Mapping[int, str], kind: str | None = None) -> tuple[object, ...]:
    """Return the columns of one name."""
    waiting = None if row.waiters is None else (row.converting or ()) + row.waiters
    value = None if row.value_valid is None else "valid" if row.value_valid else "invalid"
    queues = _queue(row.holders, nodes), _queue(waiting, nodes)
    holding = (*(row.holders or ()), *(row.converting or ()))
    programs = ",".join(dict.fromkeys(one.program for one in holding if one.program))
    return name_text(row.name), kind or row.mode, *queues, row.fence, value, programs or None


def _queue(queue: tuple[dlm.Holder, ...] | None, nodes: Mapping[int, str]) -> str:
    if queue is None:
        return "?"  # the owner of the name could not be asked
    return " ".join([one.text(nodes) for one in queue]) or "-"


def print_table(
    columns: Sequence[str], rows: Iterable[Sequence[object]], *, spare: Sequence[str] = (), wrap: Sequence[str] = ()
) -> None:
    """Print a table as ``text_table.show`` does. The title line is printed even if there are no rows."""
    show(columns, [list(map(_text, row)) for row in rows], spare=spare, wrap=wrap, numbers_right=False)


def _text(cell: object) -> str:
    """Return a cell as text: a mode by its name, and a dash for ``None`` and 0."""
    if type(cell) is str:
        return cell
    if type(cell) is dlm.Mode:
        return cell.name
    return "-" if cell is None or cell == 0 else str(cell)


# -- suspended -------------------------------------------------------------------------------------------------
# The suspended locks of a name. They hinder nobody, so listings leave them out, but they are not lost.


def suspended_locks(locks: dlm.Client, name: str) -> list[dlm.Holder]:
    """Return the locks on ``name`` that their programs can still resume."""
    return run(inspection.suspended(locks, name_bytes(name)))


def owner_of(lock: dlm.Holder) -> str:
    """Return the process of a lock that belongs to no node."""
    return process_text(lock.pid, as_word(lock.program or "?"))


def describe(name: str, lock: dlm.Holder) -> str:
    """Return what ``dlm show`` says about one of them."""
    what = f"{owner_of(lock)}, {lock.mode.name if lock.mode is not None else '?'}, fence {lock.fence}"
    return f"{name!r} is suspended for {what}: the program can resume it until a conflicting request arrives"


# -- hold ages -------------------------------------------------------------------------------------------------
# For how long each holder has had its lock.
#
# A lock records only when it was requested, and a standby may have waited for days. So the time of the grant comes
# from the node's history. If the node has forgotten the grant or has never seen it, the request gives an upper
# bound.

MAX_HISTORIES = 32  #: that one command reads, because the node searches all its events for each name


class HoldAges:
    """The ages for one command. Use it while the client is open."""

    def __init__(self, locks: dlm.Client) -> None:
        self._locks = locks
        self._names: set[bytes] = set()
        self._granted_us: dict[int, int] = {}  #: by fencing token
        self._now_us = 0

    def of(self, lock: bytes, holder: dlm.Holder) -> str:
        """Return ``4 s``, or ``at most 4 s``."""
        if lock not in self._names and len(self._names) < MAX_HISTORIES:
            self._read(lock)
        if holder.fence in self._granted_us:
            return self._since(self._granted_us[holder.fence])
        return f"at most {self._since(holder.since_us)}" if holder.since_us else "an unknown time"

    def _read(self, lock: bytes) -> None:
        answer = run(inspection.events(self._locks, lock, None, inspection.HISTORY_PAGE))
        self._names.add(lock)
        self._now_us = answer["now_us"]
        for row in answer["events"]:
            if row["what"] in ("granted", "converted") and row["fence"] != row["before_fence"]:
                self._granted_us[row["fence"]] = row["at_us"]

    def _since(self, time_us: int) -> str:
        return duration(max(0, self._now_us - time_us))
