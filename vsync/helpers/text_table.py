"""Lines and tables for people: plain columns, which are whole in a pipe and fit the width of a terminal.

What is printed here is one line of text, whatever users have put into it (``vsync.helpers.text``).
"""

from __future__ import annotations

import io
import os
import sys
import textwrap
import unicodedata
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import repeat, zip_longest
from typing import Any

from vsync.helpers.text import one_line

_DIGITS = 20  #: of a fence; a longer row of digits is a name


@contextmanager
def any_text(arguments: Sequence[str]) -> Iterator[None]:
    """Run a command with these arguments in the block, so that no text ends in a traceback or breaks a line."""
    import click

    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # the locale may lack the letters of another user's name
    try:
        yield
    except UnicodeEncodeError as error:
        raise click.UsageError(f"{error.object!r} is not valid UTF-8") from None
    except click.UsageError as error:
        text = error.format_message()
        parameters = error.ctx.command.params if error.ctx else []
        if isinstance(error, click.NoSuchOption) and any(isinstance(each, click.Argument) for each in parameters):
            remedy = "If a name begins with -, put it last, after --."
            raise click.UsageError(f"{one_line(text)} {remedy}", error.ctx) from None
        if any(argument in text and one_line(argument) != argument for argument in arguments):
            raise click.UsageError(one_line(text), error.ctx) from None
        raise


def say(line: str, err: bool = False) -> None:
    """Print one line, to stdout or stderr."""
    import click

    click.echo(one_line(line), err=err)


def show(
    columns: Sequence[str],
    rows: Sequence[Sequence[object]],
    *,
    spare: Sequence[str] = (),
    wrap: Sequence[str] = (),
    numbers_right: bool = True,
) -> None:
    """Print a table to stdout. A pipe or a file gets all of it, whatever the terminal is.

    A terminal gets what fits, and a line that says what is missing. The ``spare`` columns are left out first, in
    their order. Long text is cut, but in the ``wrap`` columns it goes on in the next line.
    """
    whole = _columns(columns, rows, wrap, numbers_right)
    if not sys.stdout.isatty():
        print("\n".join(lines(whole)))
        return
    width = _terminal_width()
    kept = fit(whole, width, spare)
    _print_on_terminal(kept)
    for line in textwrap.wrap(_missing(whole, kept), width):
        print(line)


def show_all(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print a table that is costly to make again. Columns for which a terminal has no room follow below."""
    whole = _columns(columns, rows, columns, True)
    if not sys.stdout.isatty():
        print("\n".join(lines(whole)))
        return
    for number, part in enumerate(split(whole, _terminal_width())):
        if number:
            print()
        _print_on_terminal(part)


def _terminal_width() -> int:
    import shutil  # it loads the compression libraries

    return shutil.get_terminal_size().columns


def _print_on_terminal(columns: Sequence[Column]) -> None:
    titles, *rest = lines(columns)
    if not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb":
        titles = f"\x1b[1m{titles}\x1b[0m"
    print("\n".join([titles, *rest]))


def _columns(
    titles: Sequence[str], rows: Sequence[Sequence[object]], wrap: Sequence[str], right: bool
) -> list[Column]:
    found = []
    for title, values in zip(titles, zip(*rows, strict=True) if rows else [()] * len(titles), strict=True):
        cells = _texts(values)
        numeric = bool(rows) and all(map(_is_number, dict.fromkeys(cells)))
        found.append(Column((title, *cells), numeric, right=numeric and right, wraps=title in wrap))
    return found


def _texts(values: Sequence[Any]) -> Sequence[str]:
    """Most columns are plain text already, which takes no call for each cell to find out."""
    if {*map(type, values)} == {str} and one_line(joined := "".join(values)) == joined:
        return values
    return list(map(_text, values))


def _missing(whole: Sequence[Column], kept: Sequence[Column]) -> str:
    losses = {
        "Left out": [each.cells[0] for each in whole if each not in kept],
        "Cut": [each.cells[0] for each in kept if each.width < each.needed and not each.wraps],
    }
    said = "".join(f"{how}: {', '.join(titles)}. " for how, titles in losses.items() if titles)
    return said and f'({said}Add "| cat" to see all.)'


def _text(value: object) -> str:
    if type(value) is str:
        return one_line(value)
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return one_line(str(value))


def _is_number(cell: str) -> bool:
    return cell == "-" or (len(cell) <= _DIGITS and cell.replace(".", "", 1).isdigit())


# -- table layout ----------------------------------------------------------------------------------------------
# Turns the cells of a table into lines, and fits them into a width. Pure.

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
        yield from map(str.rstrip, map(GAP.join, zip(*padded, strict=True)))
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
    return list(map(str.rjust if column.right else str.ljust, column.cells, repeat(column.width)))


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
