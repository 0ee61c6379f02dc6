"""What a program sees of its locks, in the form that the rules of ``dlm.testing.rules`` judge."""

from __future__ import annotations

from copy import copy
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from dlm.session.handle import LockHandle
from dlm.session.keeping.kept import PASSING
from dlm.testing.programs.losses import cause
from dlm.testing.simulated_clients import join_name

if TYPE_CHECKING:
    from dlm.testing.programs.program import Program

__all__ = ["Belief", "would_be_valid"]

_NO_KEEPER: Any = SimpleNamespace(attend=bool)


def would_be_valid(held: LockHandle) -> bool:
    """Return what ``held.valid`` would say now.

    That property remembers a loss that it sees, and that the program was told. A program that does not look has no
    such help, so the rules ask a copy.
    """
    twin = object.__new__(type(held))
    vars(twin).update(vars(held), observed=False)
    if held._kept is not None:
        twin._kept = kept = copy(held._kept)
        kept.place, kept.keeper = copy(kept.place), _NO_KEEPER
    note = held._session.registered.get(held.serial)
    told = note is not None and note.told
    valid = twin.valid
    if note is not None:
        note.told = told
    return valid


class Belief:
    """One handle that a call has returned."""

    def __init__(self, program: Program, held: LockHandle) -> None:
        self.program = program
        self.held = held
        self.name = join_name(held.space, held.name)
        welcome = held._session.channel.welcome
        self.node: int = welcome["node"]["id"]
        self.lock: tuple[int, int] = welcome["session"], held.serial
        self.fence = 0  #: the last one that the rules have judged
        self._counted: set[str] = set()

    def news(self) -> list[str]:
        """Return what has happened to a kept lock for the first time, for the counts of a run."""
        held, kept = self.held, self.held._kept
        found = {"kept"} if held.kept_until() else set()
        if kept is not None and kept.resumed and not kept.lost:
            found.add("resumed")
        if found and held.lost_reason is not None:
            found.add("lost")
        if "kept" in self._counted and kept is None:
            found.add("ordinary again")
        found, self._counted = found - self._counted, found | self._counted
        if "lost" in found and kept is not None:
            why = cause(self.program, kept) if held.lost_reason in PASSING else held.lost_reason
            found = found - {"lost"} | {f"kept lock lost: {why}"}
        return sorted(found)

    @property
    def mode(self) -> int:
        """The mode that the handle claims now."""
        return int(self.held.mode)

    granted = mode

    @property
    def over(self) -> bool:
        """True if the handle can never be valid again."""
        return self.held.released or not self.program.process.alive

    def valid(self) -> bool:
        """True if the program would go on with its work now, also if it is stopped."""
        return not self.over and would_be_valid(self.held)

    def __str__(self) -> str:
        return f"{self.program} session {self.lock[0]} handle {self.lock[1]}"
