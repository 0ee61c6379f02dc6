"""Judges one name by what its programs were told. It never looks at a node.

STATE-ORDER    Within a generation, all copies are prefixes of one sequence. So nothing that was seen is taken back.
STATE-ONCE     No copy has a write twice, or one that was refused.
STATE-STALE    The answer to a call reflects all that any program had seen when the call began.
STATE-RESULT   A confirmed write is in its writer's copy, with its result. No outcome is overruled after an answer.
STATE-EMPTY    Each generation but the first follows from a deletion, or from a decision about a reported loss.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from tests.lab.ring.groups.histories import generation_order
from vsync.testing.evs_views import Violation


class Known(NamedTuple):
    """What the programs had learnt when a call began."""

    generation: str  #: the newest one
    length: int
    is_deleted: bool


class Ledger:
    """All methods raise ``Violation``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.sequences: dict[str, list[int]] = {}  #: by generation: the longest copy, without outcomes
        self.begun: set[int] = set()  #: the writes that programs have asked for
        self.permits = 1  #: how many further generations may begin
        self.has_deletions = False  #: One has been asked for.
        self.has_replacements = False  #: An operator has asked for a file's copy, even without a loss.
        self._newest = ""
        self._deleted: set[str] = set()
        self._refused: set[int] = set()
        self._outcomes: dict[tuple[str, int], bool] = {}  # by generation and write: whether it has succeeded

    def known(self) -> Known:
        """A call begins."""
        return Known(self._newest, len(self.sequences.get(self._newest, ())), self._newest in self._deleted)

    def sees(self, who: object, generation: str, copy: Sequence[int]) -> None:
        """A program has this copy."""
        numbers = list(map(abs, copy))
        if generation not in self.sequences:
            self.permits -= 1
            if self.permits < 0:
                raise self._broken("EMPTY", f"{who} begins the generation {generation} with {numbers}")
            self._newest = max(self._newest, generation, key=generation_order)
        longest = self.sequences.setdefault(generation, [])
        if numbers[: len(longest)] != longest[: len(numbers)]:
            raise self._broken("ORDER", f"{who} has {numbers} in {generation}, but another had {longest}")
        if len(numbers) > len(longest):
            if len(set(numbers)) < len(numbers) or self._refused.intersection(numbers):
                raise self._broken("ONCE", f"{who} has {numbers}; refused: {sorted(self._refused)}")
            longest[:] = numbers

    def answered(self, who: object, before: Known, generation: str, copy: Sequence[int], write: int = 0) -> None:
        """A call has an answer. ``write`` is negative if it has raised, and 0 for a read."""
        self.sees(who, generation, copy)
        is_same = generation == before.generation
        if generation_order(generation) < generation_order(before.generation) or (is_same and before.is_deleted):
            raise self._broken("STALE", f"{who} has an answer in {generation} after {before}")
        if is_same and len(copy) < before.length:
            raise self._broken("STALE", f"{who} has an answer with {copy} after {before}")
        if write and write not in copy:
            raise self._broken("RESULT", f"{who} has an answer to {write}, but the copy {copy}")
        for number in copy[: copy.index(write) + 1 if write else before.length if is_same else 0]:
            if self._outcomes.setdefault((generation, abs(number)), number > 0) != (number > 0):
                raise self._broken("RESULT", f"{who} has an answer with the other outcome of {abs(number)}")

    def saved(self, who: object, before: Known, generation: str, copy: Sequence[int]) -> None:
        """A backup that says that it is confirmed has this copy. Without a ``generation`` it has none."""
        if not generation and self.has_deletions:
            return
        if generation:
            self.sees(who, generation, copy)
        is_older = generation_order(generation) < generation_order(before.generation)
        if is_older or (generation == before.generation and (before.is_deleted or len(copy) < before.length)):
            raise self._broken("BACKUP", f"{who} has saved {copy} in {generation!r} after {before}")

    def confirmed(self, generation: str, copy: Sequence[int]) -> list[int]:
        """Return the first writes of a copy, as far as a program has seen the same ones."""
        pairs = zip(map(abs, copy), self.sequences.get(generation, ()), strict=False)
        return [own for own, _ in takewhile(lambda pair: pair[0] == pair[1], pairs)]

    def applied_unseen(self, who: object, generation: str, copy: Sequence[int], write: int) -> None:
        """A write has raised ``ResultLost``, which says that it was applied."""
        if write not in map(abs, copy) and not any(write in each for each in self.sequences.values()):
            raise self._broken("RESULT", f"{who} is told that {write} was applied, but has {copy} in {generation}")

    def refused(self, write: int) -> None:
        """A program has been told that nothing was written."""
        self._refused.add(write)
        if any(write in sequence for sequence in self.sequences.values()):
            raise self._broken("ONCE", f"the write {write} is refused although it has been applied")

    def deleted(self, before: Known) -> None:
        """A deletion has succeeded."""
        self._deleted.add(before.generation)

    def _broken(self, rule: str, text: str) -> Violation:
        return Violation(f"STATE-{rule}", f"{self.name}: {text}")
