"""What a program sees of its locks, in the form that the rules of ``tests.lab.locks.rules`` judge."""

from __future__ import annotations

from copy import copy
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import GRANTED
from dlm.client.session.handle import LockHandle
from tests.lab.locks.programs.late.looks import Looks
from tests.lab.locks.simulated_clients import join_name

if TYPE_CHECKING:
    from tests.lab.locks.programs.program import Program


_NO_KEEPER: Any = SimpleNamespace(attend=bool)
_FIELDS = [name for name in Record.__slots__ if not name.startswith("__")]


def would_be_valid(held: LockHandle) -> bool:
    """Return what ``held.valid`` would say now."""
    return held._record.life is GRANTED and not held.released and _loss_now(held) is None


def _loss_now(held: LockHandle) -> str | None:
    """Return why a handle is not valid."""
    return _look_at(held)[0]


def _look_at(held: LockHandle) -> tuple[str | None, int]:
    """Return why a handle is not valid, and the end of its keep time by the latest lease.

    A handle remembers a loss that it sees. A program that does not look has no such help, so the rules ask a copy.
    """
    twin = _copy_of(held)
    return twin._loss_now(), twin._kept_until()


class _Twin(Record):
    """A copy of a record, whose checks change nothing outside it."""

    __slots__ = ()

    def report_loss(self, reason: str, was_kept: bool = False) -> None:
        """Log nothing."""


def _copy_of(held: LockHandle) -> LockHandle:
    record, twin = held._record, object.__new__(_Twin)
    for name in _FIELDS:
        setattr(twin, name, getattr(record, name))
    vars(twin).update(vars(record))
    twin.observed, twin.handle = None, bool  # it never counts as dropped
    if record.kept is not None:
        kept = twin.kept = copy(record.kept)
        kept.record, kept.place, kept.keeper = twin, copy(kept.place), _NO_KEEPER
    handle = object.__new__(type(held))
    handle._record = twin
    return handle


class Belief:
    """One handle that a call has returned."""

    def __init__(self, program: Program, held: LockHandle) -> None:
        self.program = program
        self.held = held
        self.task = program.process.current  #: The one that has got it.
        self.name = join_name(held.space, held.name)
        welcome = held._session.channel.welcome
        self.node: int = welcome["node"]["id"]
        self.lock: tuple[int, int] = welcome["session"], held._serial
        self.fence = 0  #: the last one that the rules have judged
        self.since = program.process.scheduler.now
        self.got_at = program.clock()  #: When it got the handle, or last renewed its hold limit.
        self.limit = 0  #: Its ``max_hold`` in µs, as the program has passed it.
        self.kept_until = 0  #: The latest end of its keep time that was seen, by the program's clock.
        self.asked_to_keep = bool(held._record.keep) and self.may_be_kept()
        self.is_given_up = self.name.endswith(b"/leader")  #: The program takes a suspension for a loss.
        self.ends_with: list[Belief] = []  #: Parts of its multi-lock, for whose loss ``wait_valid`` has raised.
        self.revived_at = 0  #: When a late RESUME last made it valid again.
        self.may_have_seen_suspension = False  #: Its keep time ended in a stall, during which no rule looks at it.
        self.looks = Looks()
        self._counted: set[str] = set()
        self.loss = _loss_now(held)  #: As of the last call of ``new_loss``.

    def is_kept(self) -> bool:
        """True if the handle counts on a keep time, or did so when it was lost."""
        return self.held._record.kept is not None and bool(self.held._record.kept.keep_us)

    def has_default_keep(self) -> bool:
        """True if the program has left it to the library when to keep the lock, which is not persistent."""
        held = self.held
        return held._record.keep is None and held not in self.program.world.persistent

    def has_ticket(self) -> bool:
        """True if the program has read the reply to its latest KEEP."""
        return (kept := self.held._record.kept) is not None and kept.has_ticket and not kept.asking

    def is_between_sessions(self) -> bool:
        """True if the handle's session has ended, or has lost the lock, and no other one has it yet."""
        held, kept = self.held, self.held._record.kept
        has_ended = held._session.closed or held._session.lease()[0] > held._generation
        return bool(has_ended or (kept is not None and kept.place.over))

    def drop_handle(self) -> None:
        """Do not keep the handle alive. The program has dropped it, so it relies on it no longer."""
        self.held = _copy_of(self.held)
        self.held._record.released = True

    def was_resumed(self) -> bool:
        """True if the lock has moved to another session."""
        return "resumed" in self._counted

    def may_be_kept(self) -> bool:
        """False if the program or the cluster's settings rule that out."""
        return self.held._record.keep is not False and bool(self.held._session.root.keep_us)

    def new_loss(self) -> str | None:
        """Return the reason if the handle has been suspended or lost since the last call."""
        held, program = self.held, self.program
        if self.loss not in (None, "lease"):
            return None
        loss, until = held._lost_reason, held._kept_until()
        end = until or held._session.lease()[1]
        is_doubtful = self.loss or (held._record.kept is not None and not until and self.is_between_sessions())
        if is_doubtful or program.clock() >= min(end, held._hold_until() or end):  # a resting keeper lacks leases
            loss, until = _look_at(held)
        self.kept_until = until or self.kept_until
        before, self.loss = self.loss, loss
        return self.loss if self.loss != before else None

    def news(self) -> list[str]:
        """Return what has happened to a kept lock for the first time, for the counts of a run."""
        kept = self.held._record.kept
        if kept is None:
            state = "ordinary again" if self._counted else ""
        else:
            state = "" if not kept.keep_us else "resumed" if kept.resumed and not kept.lost else "kept"
        if not state or state in self._counted:
            return []
        self._counted.add(state)
        return [state]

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
