"""What a program sees of its locks, in the form that the rules of ``dlm.testing.rules`` judge."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.session.handle import LockHandle
from dlm.testing.simulated_clients import join_name

if TYPE_CHECKING:
    from dlm.testing.programs.program import Program

__all__ = ["Belief", "would_be_valid"]


def would_be_valid(held: LockHandle) -> bool:
    """Return what ``held.valid`` would say now.

    That property remembers a loss that it sees, and that the program was told. A program that does not look has no
    such help, so the rules ask a copy.
    """
    twin = object.__new__(type(held))
    vars(twin).update(vars(held), observed=False)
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
