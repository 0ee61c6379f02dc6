"""The progress of a command that reads or writes a large file."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from vsync.helpers.text import size_text

if TYPE_CHECKING:
    from vsync.backup.file import Progress


@contextlib.contextmanager
def shown_progress(action: str) -> Iterator[Progress]:
    """On a terminal, show one line that is erased when the action has finished."""
    shown, is_terminal = "", sys.stderr is not None and sys.stderr.isatty()

    def show(line: str) -> None:
        nonlocal shown
        if is_terminal and line != shown:
            click.echo(f"\r{line:{len(shown)}}\r", nl=False, err=True)
            shown = line

    def progress(done: int, total: int) -> None:
        amount = f"{100 * done // total}% of {size_text(total)}" if total else f"{done >> 20} MiB"
        show("" if done == total else f"{action}: {amount}")

    try:
        yield progress
    finally:
        show("")
