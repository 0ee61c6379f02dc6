"""What a bench says while it runs: one line that rewrites itself on a terminal, and little anywhere else."""

from __future__ import annotations

import os
import sys
import time
from typing import Self

from tests.lab.ring_bench.report.options import Tell

QUIET_S = 30.0  #: without a terminal, a step is told only after so long a silence
WIDTH = 80  #: of a terminal that does not know its size
ERASE = "\r\x1b[K"


class Progress:
    """A ``Tell`` for the standard error. If that is no terminal, ``tell`` gets the lines. ``with`` clears it."""

    def __init__(self, tell: Tell = lambda text: print(text, file=sys.stderr, flush=True)) -> None:
        self._tell = tell
        self._terminal = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self._told_at = time.monotonic()

    def __call__(self, text: str) -> None:
        """Say which step begins."""
        if self._terminal or time.monotonic() - self._told_at >= QUIET_S:
            self.result(text)

    def result(self, text: str) -> None:
        """Say what a log must have even if the bench is killed."""
        if self._terminal:
            width = os.get_terminal_size(sys.stderr.fileno()).columns or WIDTH
            self._rewrite(text[: width - 1])  # a line that wraps could not be erased
        else:
            self._tell(text)
            self._told_at = time.monotonic()

    def clear(self) -> None:
        """Erase the line, so that something else can be printed."""
        if self._terminal:
            self._rewrite("")

    def _rewrite(self, text: str) -> None:
        print(ERASE + text, end="", file=sys.stderr, flush=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()
