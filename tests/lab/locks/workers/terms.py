"""The rules for what programs see of an election: WORK-MISSING, WORK-STALE and WORK-BACK of ``registrations``."""

from __future__ import annotations

from dataclasses import dataclass

from dlm.client.session.handle import LockHandle
from dlm.recipes.election import Leader
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.program import Program
from vsync.testing.evs_views import Violation


@dataclass(frozen=True)
class Term:
    """One that a campaign has returned."""

    program: Program
    held: LockHandle
    identity: str

    @property
    def is_valid(self) -> bool:
        """True if its program may act as the leader."""
        return self.program.process.alive and would_be_valid(self.held)


class Terms:
    """Those of the one election of a seed."""

    def __init__(self) -> None:
        self.by_fence: dict[int, Term] = {}
        self.newest = 0  #: that any program knows
        self.over = 0  #: a program knows that the terms up to this one have ended

    def won(self, term: Term) -> None:
        """A campaign has returned."""
        self.by_fence[term.held.fence] = term
        self.newest = max(self.newest, term.held.fence)

    def valid(self) -> int | None:
        """Return the term whose program may act as the leader."""
        return next((fence for fence, term in self.by_fence.items() if term.is_valid), None)

    def known(self) -> tuple[int, int]:
        """Return what a call that begins now must include."""
        return self.newest, self.over

    def judge(self, who: str, known: tuple[int, int], leader: Leader | None, proves_end: bool) -> None:
        """Judge the result of a call. With ``proves_end``, ``None`` is final. Raises ``Violation``."""
        newest, over = known
        if leader is None:
            if self.valid() == newest:
                raise Violation("WORK-MISSING", f"{who} finds no leader during term {newest}")
            self.over = max(self.over, newest * proves_end)
            return
        if leader.term < newest or leader.term <= over:
            raise Violation("WORK-STALE", f"{who} gets {leader}; term {newest} was known, and the end of {over}")
        if leader.term in self.by_fence and leader.identity != self.by_fence[leader.term].identity:
            raise Violation("WORK-STALE", f"{who} gets {leader}, with the identity of another term")
        self.newest = max(self.newest, leader.term)
