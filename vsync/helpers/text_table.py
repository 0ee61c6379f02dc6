"""Lines and tables for people: plain columns, which are whole in a pipe and fit the width of a terminal.

What is printed here is one line of text, whatever users have put into it (``vsync.helpers.text``).
"""

from __future__ import annotations

import io
import os
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from vsync.helpers.table_layout import Column, fit, lines, split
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
    whole = _columns(columns, [[_text(cell) for cell in row] for row in rows], wrap, numbers_right)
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
    whole = _columns(columns, [[_text(cell) for cell in row] for row in rows], columns, True)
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


def plain(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """The whole table, columns two blanks apart."""
    return "\n".join(lines(_columns(columns, rows, (), True)))


def _columns(
    titles: Sequence[str], rows: Sequence[Sequence[str]], wrap: Sequence[str], right: bool
) -> list[Column]:
    found = []
    for cells in zip(titles, *rows, strict=True):
        numeric = bool(rows) and all(map(_is_number, cells[1:]))
        found.append(Column(cells, numeric, right=numeric and right, wraps=cells[0] in wrap))
    return found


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
