"""Judges what ``vsync.is_replay`` tells one program.

STATE-REPLAY  A write is new at most once, and never if a program had seen it before this one began. It is a replay
              only if the program has had it, or if it began before the program had the state.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.lab.ring.states.ledger import Ledger
from vsync.testing.evs_views import Violation


class Replays:
    """Create it before the program opens its replica."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._seen_before = {generation: set(numbers) for generation, numbers in ledger.sequences.items()}
        self._must_be_old: set[int] = set()
        self._may_be_old: set[int] = set()

    def has(self, generation: str, copy: Sequence[int]) -> None:
        """The program has this copy."""
        if not self._may_be_old:  # its first one
            self._may_be_old |= self._ledger.begun
            self._must_be_old |= self._seen_before.get(generation, set())
        self._may_be_old.update(map(abs, copy))

    def applies(self, who: object, write: int, is_replay: bool, is_imported: bool) -> None:
        """``is_imported``: the write is part of a checkpoint that comes from a file."""
        must_be_old = is_imported or write in self._must_be_old
        if is_replay != must_be_old and not (is_replay and write in self._may_be_old):
            raise Violation("STATE-REPLAY", f"{who} is told that {write} is {'old' if is_replay else 'new'}")
        self._must_be_old.add(write)
