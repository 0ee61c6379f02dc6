"""Turns the cells of a table into lines, and fits them into a width. Pure."""

from __future__ import annotations

import textwrap
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest

GAP = "  "
CUT = "..."
ROOMY, NARROW = 24, 10  #: text is cut to the first width before a spare column goes, to the second before others


@dataclass(slots=True, eq=False)
class Column:
    """One column. Its first cell is the title."""

    cells: Sequence[str]
    numeric: bool  #: it is never cut
    right: bool = False
    wraps: bool = False  #: what does not fit goes on in the next line
    needed: int = 0
    width: int = 0

    def __post_init__(self) -> None:
        self.needed = self.width = max(map(len if all(map(str.isascii, self.cells)) else width_of, self.cells))

    def at_most(self, width: int) -> int:
        """Return its width if text may have that width."""
        title = 0 if self.wraps else width_of(self.cells[0])
        return self.needed if self.numeric else min(self.needed, max(width, title))


def width_of(text: str) -> int:
    """Return how many places a line takes on a terminal."""
    return len(text) if text.isascii() else sum(map(_places, text))


def _places(letter: str) -> int:
    if unicodedata.category(letter) in ("Mn", "Me"):
        return 0
    return 2 if unicodedata.east_asian_width(letter) in ("W", "F") else 1


def fit(columns: Sequence[Column], width: int, spare: Sequence[str]) -> list[Column]:
    """Return the columns that there is room for, with their ``width`` set. Those titled ``spare`` go first."""
    kept = list(columns)

    def fits(longest: int) -> bool:
        return sum(column.at_most(longest) + len(GAP) for column in kept) - len(GAP) <= width

    for title in spare:
        if not fits(ROOMY):
            kept = [column for column in kept if column.cells[0] != title]
    while len(kept) > 1 and not fits(NARROW):
        kept.pop()
    longest = next(filter(fits, range(min(width, max(each.needed for each in kept)), NARROW, -1)), NARROW)
    for column in kept:
        column.width = column.at_most(longest)
    return kept


def split(columns: Sequence[Column], width: int) -> list[list[Column]]:
    """Return tables that fit, with all columns among them. If there are several, their rows have numbers."""
    if _needed(columns) <= width:
        return [list(columns)]
    numbers = Column(["#", *map(str, range(1, len(columns[0].cells)))], numeric=True, right=True)
    parts: list[list[Column]] = []
    for column in columns:
        if not parts or _needed([*parts[-1], column]) > width:
            parts.append([numbers])
        column.width = column.at_most(max(NARROW, width - numbers.needed - len(GAP)))
        parts[-1].append(column)
    return parts


def _needed(columns: Sequence[Column]) -> int:
    return sum(column.needed + len(GAP) for column in columns) - len(GAP)


def lines(columns: Sequence[Column]) -> Iterator[str]:
    """Yield the lines of the table, the titles first."""
    if all(column.width == column.needed or not column.wraps for column in columns):
        padded = map(_all_padded, columns)
        yield from (GAP.join(row).rstrip() for row in zip(*padded, strict=True))
        return
    for row in zip(*(column.cells for column in columns), strict=True):
        for line in zip_longest(*map(_wrapped, row, columns), fillvalue=""):
            yield GAP.join(map(_padded, line, columns)).rstrip()


def _wrapped(cell: str, column: Column) -> list[str]:
    if not column.wraps or width_of(cell) <= column.width:
        return [cell]
    return textwrap.wrap(cell, column.width // max(map(_places, cell)), break_on_hyphens=False)


def _all_padded(column: Column) -> list[str]:
    if column.width < column.needed or not all(map(str.isascii, column.cells)):
        return [_padded(cell, column) for cell in column.cells]
    pad = str.rjust if column.right else str.ljust
    return [pad(cell, column.width) for cell in column.cells]


def _padded(cell: str, column: Column) -> str:
    free = column.width - width_of(cell)
    if free < 0:
        return _padded(_cut(cell, column.width), column)
    return " " * free + cell if column.right else cell + " " * free


def _cut(text: str, width: int) -> str:
    """Cut a list of words behind a word. Of a single word keep both ends, as names often differ at the end."""
    room = width - len(CUT)
    if words := _start(text, room).rpartition(" ")[0]:
        return f"{words} {CUT}"
    return _start(text, room - room // 2) + CUT + _start(text[::-1], room // 2)[::-1]


def _start(text: str, width: int) -> str:
    text = text[:width]
    while width_of(text) > width:
        text = text[:-1]
    return text
