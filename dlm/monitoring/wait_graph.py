"""Who waits for whom, as boxes on a grid. An arrow leads from a program to a lock, and on to those in its way.

Programs that wait for nothing stand in the first column: they are the ones to look at.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from dlm.types.recipe_names import SEMAPHORE
from vsync.monitoring.extension import Row

MAX_BOXES = 24  #: no further lock is drawn once there are so many
CROWD = 3  #: so many requests for one lock share a box, if their programs appear nowhere else


def wait_graph(waits: Sequence[Row]) -> Row:
    """Return ``boxes``, ``arrows`` between their numbers, and how many requests are ``drawn``: the first ones."""
    queues: dict[Hashable, list[Row]] = {}
    shown = [{**wait, "by": _blockers(wait)} for wait in waits if _blockers(wait) or not wait["by"]]
    merged, waits = _requests(waits) - _requests(shown), shown
    for wait in waits:
        blockers = frozenset((_who(each), each["how"]) for each in wait["by"])
        queues.setdefault((wait["space"], wait["name"], wait.get("recipe"), blockers), []).append(wait)
    appears = Counter(who for queue in queues.values() for who in {_who(wait) for wait in queue})
    appears.update(_who(each) for wait in waits for each in wait["by"])
    graph = _Graph(merged)
    for lock, queue in queues.items():
        if len(graph.boxes) < MAX_BOXES:
            graph.add(lock, queue, appears)
    return graph.drawing()


def _requests(waits: Sequence[Row]) -> int:
    return sum(wait["requests"] for wait in waits)


def _blockers(wait: Row) -> list[Row]:
    """A request that is queued behind one of the same program shares the arrow of that one."""
    return [each for each in wait["by"] if each["how"] == "holds" or _who(each) != _who(wait)]


def _who(program: Row) -> Hashable:
    return program["node"], program["pid"], program["program"]


class _Graph:
    def __init__(self, drawn: int) -> None:
        self.boxes: dict[Hashable, Row] = {}
        self._targets: dict[Hashable, dict[Hashable, str]] = {}  #: the arrows from each box, and their labels
        self._drawn = drawn

    def add(self, lock: Hashable, queue: list[Row], appears: Counter[Hashable]) -> None:
        first = queue[0]
        # Only "held by" can form a deadlock, because a program may hold one permit and wait for another.
        held = "used by" if first.get("recipe") == SEMAPHORE else "held by"
        self._box(lock, "lock", first["name"], first.get("recipe") or first["space"])
        self.boxes[lock]["path"] = first["path"]
        for each in first["by"]:
            self._targets[lock][self._program(each)] = held if each["how"] == "holds" else "behind"
        if first["others"]:
            self._targets[lock][self._box((lock, "others"), "crowd", f"{first['others']} more", "holders")] = held
        crowd = [wait for wait in queue if appears[_who(wait)] == 1 or len(queue) > MAX_BOXES]
        if len(crowd) >= CROWD:
            programs = ", ".join(dict.fromkeys(wait["program"] for wait in crowd))
            box = self._box((lock, "crowd"), "crowd", f"{_requests(crowd)} requests", programs)
            self._targets[box][lock] = crowd[0]["waited"]
        for wait in queue:
            if len(crowd) < CROWD or wait not in crowd:
                self._targets[self._program(wait)].setdefault(lock, wait["waited"])
        self._drawn += _requests(queue)

    def drawing(self) -> Row:
        layout = Layout(self._targets)
        for key, box in self.boxes.items():
            box.update(column=layout.column[key], row=layout.row[key], group=layout.group[key])
        number = {key: index for index, key in enumerate(self.boxes)}
        arrows = [
            {
                "from": number[key],
                "to": number[target],
                "way": layout.way(key, target),
                "label": label,
                "cycle": self._is_deadlock(key, target),
            }
            for key, targets in self._targets.items()
            for target, label in targets.items()
        ]
        return {"boxes": list(self.boxes.values()), "arrows": arrows, "drawn": self._drawn}

    def _program(self, row: Row) -> Hashable:
        place = f"pid {row['pid']} on" if row["pid"] else "via"  # a remote client has no process on a node
        return self._box(_who(row), "program", row["program"], f"{place} {row['node']}")

    def _box(self, key: Hashable, kind: str, title: str, detail: str) -> Hashable:
        self.boxes.setdefault(key, {"kind": kind, "title": title, "detail": detail})
        self._targets.setdefault(key, {})
        return key

    def _is_deadlock(self, source: Hashable, target: Hashable) -> bool:
        """True if the arrow is on a cycle with a held lock. Places in a queue alone are no deadlock."""
        ahead = self._reached(target)
        holders = {box for key in ahead for box, label in self._targets[key].items() if label == "held by"}
        return source in ahead and any(source in self._reached(holder) for holder in holders)

    def _reached(self, start: Hashable) -> list[Hashable]:
        found = [start]
        for key in found:
            found += [target for target in self._targets[key] if target not in found]
        return found


# -- graph layout ----------------------------------------------------------------------------------------------
# Places the boxes of a directed graph on a grid, so that no arrow has to run through a box.
#
# A box stands to the right of all boxes that it points to; only an arrow that closes a cycle points to the right.
# An arrow that spans several columns gets a free cell in each. Arrows share such cells only if they have the same
# box at their left end and the same direction, so a shared line is never ambiguous.


class _Passage(NamedTuple):
    """A cell that is reserved for arrows."""

    left: Hashable
    points_left: bool
    column: int


class Layout:
    """The ``column``, ``row`` and ``group`` of each box. A group is a connected part, and has consecutive rows."""

    def __init__(self, targets: Mapping[Hashable, Collection[Hashable]]) -> None:
        """``targets`` has the arrows from each box."""
        self._targets = targets
        self.column: dict[Hashable, int] = {}
        self.row: dict[Hashable, int] = {}
        self.group: dict[Hashable, int] = {}
        for box in targets:
            self._find_column(box, ())
        self._neighbours: dict[Hashable, dict[Hashable, None]] = {box: {} for box in targets}
        for source, ends in targets.items():
            for target in ends:
                passages = self._passages(source, target)
                self.column.update((each, each.column) for each in passages)
                for one, other in pairwise([source, *passages, target]):
                    self._neighbours.setdefault(one, {})[other] = None
                    self._neighbours.setdefault(other, {})[one] = None
        rows = 0
        for number, box in enumerate(targets):
            for cell in self._new_group(box, number):
                if self.column[cell] == 0:
                    rows = self._place(cell, rows)

    def way(self, source: Hashable, target: Hashable) -> list[list[int]]:
        """Return the column and the row of each cell that an arrow passes between its boxes."""
        return [[each.column, self.row[each]] for each in self._passages(source, target)]

    def _find_column(self, box: Hashable, visiting: tuple[Hashable, ...]) -> int:
        if box not in self.column:
            visiting = (*visiting, box)
            left = [self._find_column(each, visiting) for each in self._targets[box] if each not in visiting]
            self.column[box] = max(left, default=-1) + 1
        return self.column[box]

    def _passages(self, source: Hashable, target: Hashable) -> list[_Passage]:
        start, end = self.column[source], self.column[target]
        if start > end:
            return [_Passage(target, True, column) for column in range(start - 1, end, -1)]
        return [_Passage(source, False, column) for column in range(start + 1, end)]

    def _new_group(self, box: Hashable, number: int) -> list[Hashable]:
        """Return the cells that are connected to a box, unless they already have a group."""
        found = [] if box in self.group else [box]
        for cell in found:
            self.group[cell] = number
            new = [each for each in self._neighbours[cell] if each not in self.group]
            self.group.update(dict.fromkeys(new, number))
            found += new
        return found

    def _place(self, cell: Hashable, row: int) -> int:
        """Place a cell and all that lies to its right. Return the first free row."""
        self.row[cell] = free = row
        for other in sorted(self._neighbours[cell], key=lambda each: isinstance(each, _Passage)):  # boxes first
            if self.column[other] > self.column[cell] and other not in self.row:
                free = self._place(other, free)
        return max(free, row + 1)
