"""Lines and tables for people: plain columns that read well in a log, drawn by rich on a terminal.

What is printed here is one line of text, whatever users have put into it (``vsync.text``).
"""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from vsync.text import one_line

__all__ = ["any_text", "plain", "say", "show"]


@contextmanager
def any_text(arguments: Sequence[str]) -> Iterator[None]:
    """Run a command with these arguments in the block, so that no text ends in a traceback or breaks a line."""
    import click

    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # the locale may lack the letters of another user's name
    try:
        yield
    except UnicodeEncodeError as error:
        raise click.UsageError(f"{error.object!r} is not text in UTF-8") from None
    except click.UsageError as error:
        text = error.format_message()
        parameters = error.ctx.command.params if error.ctx else []
        if isinstance(error, click.NoSuchOption) and any(isinstance(each, click.Argument) for each in parameters):
            remedy = "Put a name that begins with - last, after --."
            raise click.UsageError(f"{one_line(text)} {remedy}", error.ctx) from None
        if any(argument in text and one_line(argument) != argument for argument in arguments):
            raise click.UsageError(one_line(text), error.ctx) from None
        raise


def say(line: str, err: bool = False) -> None:
    """Print one line, to stdout or stderr."""
    import click

    click.echo(one_line(line), err=err)


def show(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print a table to stdout."""
    cells = [[_text(c) for c in row] for row in rows]
    if not sys.stdout.isatty():
        print(plain(columns, cells))
        return
    from rich import box
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
    for index, column in enumerate(columns):
        table.add_column(column, justify="right" if _numeric(cells, index) else "left", overflow="fold")
    for row in cells:
        table.add_row(*(Text(c) for c in row))  # Text: a name may contain what rich takes for markup
    Console().print(table)


def plain(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """The table as lines of ASCII, columns two blanks apart."""
    widths = [max(len(line[i]) for line in [columns, *rows]) for i in range(len(columns))]
    right = [_numeric(rows, i) for i in range(len(columns))]
    lines = []
    for line in [columns, *rows]:
        padded = (c.rjust(w) if r else c.ljust(w) for c, w, r in zip(line, widths, right, strict=True))
        lines.append("  ".join(padded).rstrip())
    return "\n".join(lines)


def _text(value: object) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return one_line(str(value))


def _numeric(rows: Sequence[Sequence[str]], index: int) -> bool:
    return bool(rows) and all(row[index].replace(".", "", 1).isdigit() or row[index] == "-" for row in rows)
