"""Counts the work of a node's turns."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any


def turns_of(turn: Callable[[], tuple[int, bool]]) -> list[int]:
    """Take turns until the work is done. Return the lines and calls of each."""
    turns: list[int] = []

    def count(*_: Any) -> Any:
        turns[-1] += 1
        return count

    done, before = False, sys.gettrace()
    while not done:
        turns.append(0)
        sys.settrace(count)
        try:
            _, done = turn()
        finally:
            sys.settrace(before)
    return turns
