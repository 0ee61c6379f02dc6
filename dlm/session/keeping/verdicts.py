"""What a program's looks and new requests mean for its suspended locks (docs/design/kept-locks.md, M27).

A lock that is suspended between two sessions awaits a *verdict*: the reply to its RESUME. A lock is *doubted* while
the program's last look at it has found it invalid. Such a program may take the lock for lost, so the lock must not
block anybody forever when it returns. But a program that polls makes the same looks, until it looks once more.

So a doubted lock returns, and is given up only if the program drops its handle, requests its name again, or stores
the handle for ``FORGOTTEN_AFTER_US`` without seeing it valid. ``LockHandle._told`` records the looks.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from typing import TYPE_CHECKING
from weakref import ref

from dlm.errors import NoQuorum
from dlm.modes import COMPATIBLE
from dlm.session import replies
from dlm.session.deadline import GRACE_S, Deadline

if TYPE_CHECKING:
    from dlm.session.any_handle import AnyHandle
    from dlm.session.handle import LockHandle
    from dlm.session.keeping.keeper import Keeper
    from dlm.session.session import Registration, Session

__all__ = ["DOUBTED", "FORGOTTEN_AFTER_US", "Verdicts"]

FORGOTTEN = "forgotten"  #: the reason of a doubted lock that has returned, and that the library has released
FORGOTTEN_AFTER_US = 90_000_000  #: long enough for a program that looks once a minute
REVIEWS_PER_LEASE = 4
LOCKS_PER_REVIEW = 1000  #: on average; more locks are reviewed less often
LONG_WAIT_US = 5_000_000  #: a wait for a suspended lock is logged after this time
WAIT_LOG_PAUSE_US = 30_000_000  #: between two such lines of a client

#: The doubted handles of all clients of this process, by name and by the id of their note. Some may be out of date.
DOUBTED: dict[bytes, dict[int, ref[LockHandle]]] = {}

_log = logging.getLogger("dlm")


class Verdicts:
    """Those of one keeper. Any thread may use it."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper
        self._pid = os.getpid()
        self._doubted: dict[int, Registration] = {}  #: by id. Only ``_review`` removes one
        self._wake: Callable[[], None] | None = None
        self._is_reviewing = False
        self._quiet_until = 0

    # -- doubted locks

    def doubt(self, note: Registration, held: LockHandle) -> None:
        """The program has seen invalid a lock that is not lost."""
        note.returned_at, note.doubted = 0, True
        self._list(note, held)
        if not self._is_reviewing:
            self._wake = self._wake or note.session.driver.worker("dlm-doubted", self._review)
            self._wake()

    def _list(self, note: Registration, held: LockHandle) -> None:
        self._doubted[id(note)] = note
        DOUBTED.setdefault(note.name, {})[id(note)] = ref(held)

    def _is_open(self, note: Registration, held: LockHandle) -> bool:
        """True if the lock is doubted, and the table may have it."""
        return note.doubted and not held.released and (not held.lost_reason or note.serial in self._keeper.locks)

    def _review(self) -> float | None:
        """Release the forgotten locks. No push tells of a lease that is back, so this polls."""
        self._is_reviewing, rest_s = True, GRACE_S
        notes = self._doubted.copy()
        for key, note in notes.items():
            if (held := note()) is None or not self._is_open(note, held):
                self._doubted.pop(key, None)
                _unlist(note.name, key)
            if held is not None and self._is_open(note, held):  # again, because a look may have come in between
                self._list(note, held)
                self._release_if_forgotten(note, held)
                rest_s = note.session.channel.welcome.get("lease_us", 0) / 1e6 / REVIEWS_PER_LEASE or rest_s
        self._is_reviewing = False  # first: either a new doubt reads this, or this finds the doubt
        if not self._doubted:
            return None
        self._is_reviewing = True
        return rest_s * (1 + len(notes) // LOCKS_PER_REVIEW)

    def release_forgotten(self) -> None:
        """Do not wait for the next review, because an in-memory test cluster has moved its clock."""
        for note in self._doubted.copy().values():
            if (held := note()) is not None and self._is_open(note, held):
                self._release_if_forgotten(note, held)

    def _release_if_forgotten(self, note: Registration, held: LockHandle) -> None:
        """Only the time for which the lock has been valid counts. The end of a block releases its lock anyway."""
        if note.holder is not None or held._waiters or held.converting or held.loss_now():
            note.returned_at = 0
            return
        now = note.session.clock_us()
        note.returned_at = returned_at = note.returned_at or now
        if now >= returned_at + FORGOTTEN_AFTER_US:
            self.give_up(note, FORGOTTEN)

    def close(self) -> None:
        """The client has ended, and its event loop may run no further review."""
        for key, note in self._doubted.copy().items():
            _unlist(note.name, key)

    def dropped(self, note: Registration) -> None:
        """The program has dropped a handle that it does not rely on, or that it has last seen invalid."""
        reason = note.lapse
        if not reason and note.doubted and not note.is_lost:
            kept = self._keeper.locks.get(note.serial)
            reason = (kept.place.over if kept is not None else note.session.closed) or FORGOTTEN
        if reason:
            self.give_up(note, reason)

    def make_way(self, new: LockHandle) -> None:
        """The program is about to request a name. Give up the locks on it that this caller believes to be lost.

        Only a lock that has left its session is given up. Within a session, the request meets its own lock.
        """
        for key, reference in DOUBTED.get(new.name, {}).copy().items():
            held = reference()
            if held is None or held._session.keeper.verdicts._pid != os.getpid():  # that of a parent process
                _unlist(new.name, key)
                continue
            note, verdicts = held._session.registered.get(held.serial), held._session.keeper.verdicts
            if note is None or not verdicts._is_open(note, held) or held.space != new.space or held._waiters:
                continue
            if note.belongs_to(*new._session.identity(None)) if verdicts is self else _starts_over(new, held, note):
                if held._kept is not None and held.loss_now():
                    held._end_at_suspension()
                if note.lapse:
                    verdicts.give_up(note, note.lapse)

    def give_up(self, note: Registration, reason: str) -> None:
        """End a doubted lock, and free it. Its work is unfinished, so its value block becomes invalid."""
        held, session = note(), note.session
        if held is not None and not held._lose_if_doubted(note, reason):  # first: invalid before others get it
            return
        args = {"h": note.serial, "ivvalblk": True}
        if (kept := self._keeper.locks.get(note.serial)) is not None:
            kept.lose(reason)
            kept.release(args)
        elif session.registered.get(note.serial) is note and (held is None or held._kept is None):
            session.connection.losses.add_dropped(note, reason)
            session.cache.locks.end(note.serial, dropped=held is None)
            session.post("unlock", args)

    def log_if_long(self, held: AnyHandle) -> None:
        """The program waits for a suspended lock, perhaps in many short calls. Say why, now and then."""
        first, now = held._parts[0], held._session.clock_us()
        first._awaited_since = since = first._awaited_since or now
        if now >= max(since + LONG_WAIT_US, self._quiet_until) and (why := held.loss_error()):
            self._quiet_until = now + WAIT_LOG_PAUSE_US
            _log.warning("wait_valid() has waited for %d s, because %s", (now - since) // 1_000_000, why)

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


def _unlist(name: bytes, key: int) -> None:
    handles = DOUBTED.get(name, {})
    handles.pop(key, None)
    if not handles:  # if another thread adds one just now, its next review lists it again
        DOUBTED.pop(name, None)


def _starts_over(new: LockHandle, held: LockHandle, note: Registration) -> bool:
    """True if the thread or task that acquired and stored ``held`` would wait for it through another client."""
    if note.holder is not None:
        return False
    ours, theirs = new._session.channel.welcome, held._session.channel.welcome
    lineages = {ours.get("lineage"), theirs.get("lineage")} - {None}  # many clusters have the default name
    is_same_cluster = ours.get("cluster") == theirs.get("cluster") and len(lineages) <= 1
    return is_same_cluster and not COMPATIBLE[held.mode][new.mode] and held._is_called_by_acquirer(note)
