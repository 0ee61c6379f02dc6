"""The facts of all nodes as text for people: a table, a matrix, and a line for each thing that is wrong."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, cast

from vsync.helpers.text import duration, one_line
from vsync.helpers.text_table import show
from vsync.monitoring.health import finding, sick_hosts
from vsync.monitoring.health.configuration import pending_upgrade
from vsync.types.status.node import Status

Row = Mapping[str, Any]

COLUMNS = 16  #: of one block of the matrix
WIDTH = 80
CLOCK_US = 1_000_000  #: a larger offset gets a line
LATELY_US = 300_000_000  #: for this time a pause has a line


def nodes(status: Row) -> None:
    """Print one row for each node. Of one that has fallen silent nothing is known but when it last spoke."""
    states = {row["id"]: row["state"] for row in status["nodes"]}
    table = []
    for row in status["facts"]:
        age = None if row["age_us"] is None or row["local"] else duration(row["age_us"])
        table.append((row["id"], row["name"], states[row["id"]], *(_cells(row) if row["fresh"] else "??????"), age))
    show(("ID", "NAME", "STATE", "VERSION", "UPTIME", "PAUSES", "DISK", "FDS", "CLOCK", "AGE"), table)


def _cells(row: Row) -> tuple[object, ...]:
    offset, used = row["clock_offset_us"], 100 * row["descriptors"]["open"] // max(row["descriptors"]["limit"], 1)
    clock = "same" if abs(offset) < CLOCK_US // 10 else f"{'+' if offset > 0 else '-'}{duration(abs(offset))}"
    uptime = duration(row["uptime_us"] + row["age_us"])
    return row["version"], uptime, row["pauses"]["count"], row["disk"]["state"], f"{used}%", clock


def matrix(status: Row) -> list[str]:
    """Return who hears whom, in lines of at most 80 columns; nothing for a single node."""
    rows: Sequence[Row] = status.get("facts", ())
    if len(rows) < 2:
        return []
    by_id = all(row["id"] < 100 for row in rows)  # larger ids would not fit: the rows are numbered then
    numbers = [row["id"] if by_id else place for place, row in enumerate(rows, 1)]
    cell = max(3, len(str(max(numbers))) + 1)
    room = WIDTH - cell * min(len(rows), COLUMNS)
    labels = [f"{number:>{cell - 1}}  {one_line(row['name'])}" for number, row in zip(numbers, rows, strict=True)]
    labels = [label if len(label) <= room else f"{label[: room - 3]}..." for label in labels]
    width = max(map(len, labels))
    lines = ["Row receives from column:  + yes   X no   ~ not on all links   ? unknown"]
    for first in range(0, len(rows), COLUMNS):
        block = slice(first, first + COLUMNS)
        lines.append(" " * width + "".join(f"{number:>{cell}}" for number in numbers[block]))
        for label, row in zip(labels, rows, strict=True):
            lines.append(
                label.ljust(width) + "".join(_mark(row, other, status).rjust(cell) for other in rows[block])
            )
    return lines


def _mark(row: Row, other: Row, status: Row) -> str:
    if row is other:
        return "."
    if not row["fresh"]:
        return "?"
    if other["id"] not in row["hears"]:
        return "X"
    return "~" if _links_down(row, other["id"], status) else "+"


def _links_down(row: Row, other: int, status: Row) -> list[int]:
    """Return the links to that node that are down while another one works."""
    down = [link for node, link in row["links_down"] if node == other]
    return down if down and len(down) < len({each["link"] for each in status["transport"]["links"]}) else []


def troubles(status: Row) -> Iterator[str]:
    """Yield a line for each thing that is wrong now."""
    spare = status.get("services", {}).get("nodes", {}).get("manual", {}).get("not_named", ())
    for row in status.get("absent", ()):
        yield f"Absent  {row['name']}, {'not named; ' if row['name'] in spare else ''}{row['text']}"
    yield from _sick(cast(Status, status))
    fresh = [row for row in status.get("facts", ()) if row["fresh"]]
    yield from _links(fresh, status)
    for row in fresh:
        yield from _host(row)
    if pending := pending_upgrade(cast(Status, status)):
        yield f"Upgrade {pending}"


def _sick(status: Status) -> Iterator[str]:
    for node, row in sick_hosts.sick_nodes(status).items():
        yield f"Sick    {finding.names(status, [node])} is {sick_hosts.condition(row)}"
        yield f"        {sick_hosts.consequence(status, row)}"


def _links(fresh: Sequence[Row], status: Row) -> Iterator[str]:
    """Yield each link that is down once, at the end that has most of them."""
    running = [row for row in status.get("facts", ()) if row["fresh"] or row["age_us"] is None]  # None: no news yet
    named: set[tuple[int, int, int]] = set()
    for row in sorted(fresh, key=lambda row: -len(row["links_down"])):
        ends: dict[int, list[str]] = {}
        for other in running:
            for link in _links_down(row, other["id"], status):
                if (other["id"], row["id"], link) not in named:
                    named.add((row["id"], other["id"], link))
                    ends.setdefault(link, []).append(other["name"])
        for link, names in sorted(ends.items()):
            yield f"Link    {link} is down between {row['name']} and {', '.join(names)}"


def _host(row: Row) -> Iterator[str]:
    name, pauses, disk, descriptors = row["name"], row["pauses"], row["disk"], row["descriptors"]
    if pauses["last_ago_us"] is not None and pauses["last_ago_us"] < LATELY_US:
        yield f"Pause   {name} stalled for {duration(pauses['last_us'])}, {duration(pauses['last_ago_us'])} ago"
    if disk["state"] == "slow":
        yield f"Disk    {name}: a write took {duration(disk['slow_us'])}, {duration(disk['slow_ago_us'] or 0)} ago"
    if disk["state"] == "full":
        left = "it has run out of inodes" if row.get("no_inodes") else f"{disk['free_bytes']} bytes are free"
        yield f"Disk    {name}: the disk of its state directory is full, {left}"
    if row.get("unwritable"):
        yield f"Disk    {name}: its state directory cannot be written"
    if row.get("runtime_full"):
        yield f"Disk    {name}: the file system of its runtime directory is full"
    if descriptors["short"]:
        yield f"Limit   {name} uses {descriptors['open']} of {descriptors['limit']} file descriptors"
    if abs(offset := row["clock_offset_us"]) >= CLOCK_US:
        yield f"Clock   {name} is {duration(abs(offset))} {'ahead of' if offset > 0 else 'behind'} this host"
