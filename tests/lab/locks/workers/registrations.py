"""The rules for what programs see of a registry.

WORK-MISSING  A result has each registration whose lock has been valid since before the call, or since the
              observer has seen it. An outage is therefore never an empty registry.
WORK-STALE    A result includes each update and each end that any program knew of before the call.
WORK-BACK     A watch never goes back: no lock that it has seen go returns, and no data becomes older.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dlm.client.session.handle import LockHandle
from dlm.recipes.observing import Picture
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.programs.program import Program
from vsync.testing.evs_views import Violation


class Registration:
    """One id, with the locks that it has had. Its data is a number that rises with each update."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self.held: LockHandle | None = None  #: the newest
        self.chain = 0  #: It rises when a lock is taken after a loss.
        self.version = -1  #: that of ``held``
        self.seen = -1  #: the highest version that any program has been shown
        self.is_ending = False
        self.is_gone = False  #: a program knows that it has ended
        self.has_ghosts = False  #: the table may have a lock of it that its program does not hold
        self.has_lost_label = False  #: a node of the last release may have resumed its lock

    def got(self, held: LockHandle, version: int) -> None:
        """The library has taken a lock for it."""
        if self.held is not None and not would_be_valid(self.held):
            self.chain, self.has_ghosts = self.chain + 1, True
        self.held, self.version = held, version

    @property
    def is_valid(self) -> bool:
        """True if its program may rely on being registered."""
        return self.held is not None and self.program.process.alive and would_be_valid(self.held)

    @property
    def must_show(self) -> bool:
        """True if the table must have its label."""
        return self.is_valid and not self.has_lost_label


class Knowledge:
    """What the programs know at the start of a call or a watch, and what that watch has shown since."""

    def __init__(self, everyone: Mapping[str, Registration]) -> None:
        self._all = everyone
        self._chains = {name: each.chain for name, each in everyone.items() if each.held is not None}
        self._confirmed = {name: each.version for name, each in everyone.items()}
        self._seen = {name: each.seen for name, each in everyone.items()}
        self._gone = {name for name, each in everyone.items() if each.is_gone}
        self._shown: dict[str, int] = {}

    def has_lasted(self, name: str) -> bool:
        """True if the registration has been valid all the time."""
        return self._all[name].must_show and self._chains.get(name) == self._all[name].chain

    def judge(self, who: str, result: Mapping[str, Any]) -> None:
        """Judge the members that a call or a watch returns now. Raises ``Violation``."""
        for name, each in self._all.items():
            if name in result:
                self._judge_version(f"{who} gets {result}", name, result[name])
                each.seen = max(each.seen, result[name])
                if not each.chain:
                    self._chains[name] = 0
            elif self.has_lasted(name):
                raise Violation("WORK-MISSING", f"{who} gets {result}, without {name} of {each.program}")
            elif each.is_ending and name in self._chains and not each.has_lost_label:
                each.is_gone = True
        self._shown = dict(result)

    def _judge_version(self, text: str, name: str, version: int) -> None:
        each = self._all[name]
        if each.has_lost_label:
            return
        if version < self._shown.get(name, 0):
            raise Violation("WORK-BACK", f"{text} after {self._shown}")
        if name in self._gone and not each.has_ghosts:
            raise Violation("WORK-STALE", f"{text}, but the end of {name} was known")
        least = self._confirmed.get(name, 0) if self.has_lasted(name) else 0
        if version < (least if each.has_ghosts else max(least, self._seen.get(name, 0))):
            raise Violation("WORK-STALE", f"{text}, but a later update of {name} was known")


class Pictures:
    """The locks that one watch has shown, by their tokens."""

    def __init__(self) -> None:
        self._shown: set[int] = set()
        self._gone: set[int] = set()

    def judge(self, who: str, picture: Picture) -> None:
        """Raises ``Violation``."""
        if back := sorted(self._gone & picture.holders.keys()):
            raise Violation("WORK-BACK", f"{who} sees {picture.holders[back[0]]} again")
        self._gone |= self._shown - picture.holders.keys()
        self._shown = set(picture.holders)
