"""Places the boxes of a directed graph on a grid, so that no arrow has to run through a box.

A box stands to the right of all boxes that it points to; only an arrow that closes a cycle points to the right.
An arrow that spans several columns gets a free cell in each. Arrows share such cells only if they have the same
box at their left end and the same direction, so a shared line is never ambiguous.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from itertools import pairwise
from typing import NamedTuple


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
