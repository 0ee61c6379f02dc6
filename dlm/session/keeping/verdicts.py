"""What a program's new requests mean for its suspended locks, and the reverse (docs/design/kept-locks.md, M27).

A lock that is suspended between two sessions awaits a *verdict*: the reply to its RESUME. A program that has seen
the suspension may take it for a loss, and must not be blocked by its own lock when that becomes valid again.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from dlm.errors import NoQuorum
from dlm.session import replies
from dlm.session.deadline import GRACE_S, Deadline
from dlm.types.names import name_text

if TYPE_CHECKING:
    from dlm.session.handle import LockHandle
    from dlm.session.keeping.keeper import Keeper
    from dlm.session.session import Registration, Session

__all__ = ["Verdicts"]

_log = logging.getLogger("dlm")


class Verdicts:
    """Those of one keeper. Any thread may use it."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper
        #: The locks that the program has last seen suspended: by lockspace and name, and then by number.
        self.doubted: dict[tuple[str, bytes], dict[int, Registration]] = {}
        self._has_warned = False

    # -- locks that the program believes to be lost

    def doubt(self, note: Registration) -> None:
        """The program has seen that a lock is suspended."""
        self.doubted.setdefault((note.space, note.name), {})[note.serial] = note

    def forget(self, note: Registration) -> None:
        """The program has seen the lock valid again, or the lock has ended."""
        notes = self.doubted.get((note.space, note.name))
        if notes is not None and notes.pop(note.serial, None) is not None and not notes:
            self.doubted.pop((note.space, note.name), None)

    def make_way(self, new: LockHandle) -> None:
        """The program is about to request a name. Give up the locks on it that this caller believes to be lost."""
        for note in self.doubted.get((new.space, new.name), {}).copy().values():
            held = note()
            if held is None or held.released or not note.told:
                self.forget(note)
            elif not held._is_awaited and note.belongs_to(*new._session.identity(None)):
                if held.loss_now():
                    held._end_at_suspension()
                self.give_up(note)

    def give_up(self, note: Registration) -> None:
        """End a lock that has been suspended between two sessions, and free it if it has been resumed since."""
        if not (reason := getattr(note, "lapse", "")):
            return
        self.forget(note)
        if (held := note()) is not None:
            held._lose(reason)  # first: the handle must be invalid before others can get the lock
        args = {"h": note.serial, "ivvalblk": True}
        if (kept := self._keeper.locks.get(note.serial)) is not None:
            kept.lose(reason)
            kept.release(args)
        elif note.session.registered.get(note.serial) is note and (held is None or held._kept is None):
            note.session.post("unlock", args)

    def warn_if_forgotten(self, note: Registration) -> None:
        """A lock is valid again after a late RESUME. Warn once if the program does not seem to expect that."""
        held = note()
        may_be_forgotten = note.relied_on and note.told and note.holder is None
        if may_be_forgotten and held is not None and not (held._is_awaited or self._has_warned):
            self._has_warned = True
            text = "lock %r is valid again after its suspension; release it if the program no longer uses it"
            _log.warning(text, name_text(note.name))

    # -- new requests

    async def wait(self, session: Session, deadline: Deadline, name: bytes, needs_quorum: bool) -> None:
        """Wait until a new request can neither overtake a release, nor a verdict that the caller has to learn.

        With ``needs_quorum``, raise ``NoQuorum`` as the node would for the request itself.
        """
        keeper, patient = self._keeper, deadline.patient()

        def is_ready() -> bool:
            return bool(session.closed) or (self._has_moved_releases() and self._are_known(session))

        while not is_ready():
            keeper.wake()
            if needs_quorum:
                rows = await session.answer(session.probe())
                if reasons := [row["text"] for row in rows if row["for"] == "quorum"]:
                    raise NoQuorum(reasons[0])
            if await session.driver.wait(is_ready, patient.within(GRACE_S), session.changed):
                break
            if patient.over and self._has_moved_releases() and deadline.timeout:
                raise replies.too_late(name, deadline.timeout)
            if patient.over:
                raise replies.no_daemon(name, deadline.timeout, "an earlier lock has not reached a node yet")
        session.check_open()

    def _has_moved_releases(self) -> bool:
        """True if no release waits for a move. A new request for its name would wait for its own caller."""
        for kept in reversed(self._keeper.releasing.copy()):  # noqa: SIM110 - the newest usually moves last
            if kept.is_release_delayed():
                return False
        return True

    def _are_known(self, session: Session) -> bool:
        """True if no lock awaits a verdict, and the keeper has dealt with those that it has resumed in vain."""
        moves = self._keeper.moves
        may_be_moving = session.connection.former or not moves.batches.idle
        for kept in reversed(self._keeper.locks.copy().values()) if may_be_moving else ():
            is_undecided = kept.awaits_verdict() or (kept.lost and kept in moves.batches.in_flight)
            if is_undecided and kept.unlock is None:
                return False
        return not moves.in_vain
