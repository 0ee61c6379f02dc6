"""Frees the locks that a program believes to be lost, and lets new requests wait for their verdicts (M27).

A lock that is suspended between two sessions awaits a *verdict*: the reply to its RESUME. ``states.py`` says when a
lock is *unattended*, and what the library does about that.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from typing import Any
from weakref import ref

from dlm.client.session import refusals
from dlm.client.session.core import states
from dlm.client.session.core.base_session import BaseSession
from dlm.client.session.core.kept import KeptLocks
from dlm.client.session.core.lock_dialer import LockDialer
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import FORGOTTEN, Attention, Event
from dlm.client.session.keeping.moves import Moves
from dlm.errors import LockLost, NoQuorum
from dlm.protocol.modes import COMPATIBLE
from vsync.flows.deadline import GRACE_S, Deadline

REVIEWS_PER_LEASE = 4
LOCKS_PER_REVIEW = 1000  #: on average; more locks are reviewed less often
LONG_WAIT_US = 5_000_000  #: a wait for a suspended lock is logged after this time
WAIT_LOG_PAUSE_US = 30_000_000  #: between two such lines of a client

#: Who has the unattended locks of this process, by name and by the id of their record. Some may be out of date.
UNATTENDED: dict[bytes, dict[int, ref[Verdicts]]] = {}

_log = logging.getLogger("dlm")


class Verdicts:
    """Those of one keeper. Any thread may use it."""

    def __init__(self, keeper: KeptLocks, moves: Moves, connection: LockDialer[Any]) -> None:
        self._keeper, self._moves, self._connection = keeper, moves, connection
        self._pid = os.getpid()
        self._unattended: dict[int, Record] = {}  #: by id. Only ``_review`` removes one
        self._wake: Callable[[], None] | None = None
        self._is_reviewing = False
        self._quiet_until = 0
        self._ready_in: object = None  #: the situation in which a request has last found nothing to wait for

    # -- unattended locks

    def saw_suspended(self, record: Record) -> None:
        """The program has seen invalid a lock that is not lost."""
        record.ignored_since = 0
        record.apply(Event.SAW_SUSPENDED)
        if record.attention is Attention.EXEMPT:
            return
        self._list(record)
        if not self._is_reviewing:
            self._wake = self._wake or record.session.driver.worker("dlm-doubted", self._review)
            self._wake()

    def _list(self, record: Record) -> None:
        self._unattended[id(record)] = record
        UNATTENDED.setdefault(record.name, {})[id(record)] = ref(self)

    def _is_open(self, record: Record) -> bool:
        """True if the lock is unattended and has a handle, and the table may have it."""
        is_stored = record.attention is Attention.UNATTENDED and not (record.released or record.is_dropped)
        return is_stored and (not record.lost or record.serial in self._keeper.locks)

    def _review(self) -> float | None:
        """Release the forgotten locks. No push tells of a lease that is back, so this polls."""
        self._is_reviewing, rest_s = True, GRACE_S
        records = self._unattended.copy()
        for key, record in records.items():
            if not self._is_open(record):
                self._unattended.pop(key, None)
                _unlist(record.name, key)
            if self._is_open(record):  # again, because a look may have come in between
                self._list(record)
                self._release_if_forgotten(record)
                rest_s = record.session.channel.welcome.get("lease_us", 0) / 1e6 / REVIEWS_PER_LEASE or rest_s
        self._is_reviewing = False  # first: either a new look reads this, or this finds its lock
        if not self._unattended:
            return None
        self._is_reviewing = True
        return rest_s * (1 + len(records) // LOCKS_PER_REVIEW)

    def release_forgotten(self) -> None:
        """Do not wait for the next review, because the clock has jumped."""
        for record in self._unattended.copy().values():
            if self._is_open(record):
                self._release_if_forgotten(record)

    def _release_if_forgotten(self, record: Record) -> None:
        is_in_use = record.holder is not None or bool(record.active_uses) or record.converting
        is_ignored = states.is_ignored(not (is_in_use or record.loss_now()), is_in_use)
        now = record.session.clock_us()
        since = record.ignored_since = (record.ignored_since or now) if is_ignored else 0  # in one step
        if states.is_forgotten(since, now):
            self.give_up(record, FORGOTTEN)

    def close(self) -> None:
        """The client has ended, and its event loop may run no further review."""
        for key, record in self._unattended.copy().items():
            _unlist(record.name, key)

    def dropped(self, record: Record) -> None:
        """The program has dropped a handle that it does not rely on, or that it has last seen invalid."""
        kept = self._keeper.locks.get(record.serial)
        over = kept.place.over if kept is not None else record.session.closed
        if reason := states.reason_to_give_up(record.lapse, record.attention, bool(record.noticed_loss), over):
            self.give_up(record, reason)

    def make_way(self, new: Record, name: bytes) -> None:
        """The program is about to request a name. Give up the locks on it that this caller believes to be lost.

        Only a lock that has left its session is given up. Within a session, the request meets its own lock.
        """
        for key, reference in UNATTENDED.get(name, {}).copy().items():
            verdicts = reference()
            record = None if verdicts is None else verdicts._unattended.get(key)
            if verdicts is None or record is None or verdicts._pid != os.getpid():  # that of a parent process
                _unlist(name, key)
                continue
            if not verdicts._is_open(record) or record.space != new.space or record.active_uses:
                continue
            if record.belongs_to(*new.session.identity(None)) if verdicts is self else _starts_over(new, record):
                if record.kept is not None and record.loss_now():
                    record.apply(Event.STOPS_AT_SUSPENSION)
                if record.lapse:
                    verdicts.give_up(record, record.lapse)

    def give_up(self, record: Record, reason: str) -> None:
        """End an unattended lock, and free it. Its work is unfinished, so its value block becomes invalid."""
        is_dropped, session = record.is_dropped, record.session
        if not (is_dropped or record.lose_if_unattended(reason)):  # first: invalid before others get it
            return
        args = {"h": record.serial, "ivvalblk": True}
        if (kept := self._keeper.locks.get(record.serial)) is not None:
            kept.lose(reason)
            kept.release(args)
        elif record.is_registered and (is_dropped or record.kept is None):
            record.report_if_dropped(reason)
            session.cache.end(record.serial, dropped=is_dropped)
            session.post("unlock", args)

    def log_if_long(self, first: Record, loss_error: Callable[[], LockLost | None]) -> None:
        """The program waits for a suspended lock, perhaps in many short calls. Say why, now and then."""
        now = first.session.clock_us()
        first.awaited_since = since = first.awaited_since or now
        if now >= max(since + LONG_WAIT_US, self._quiet_until) and (why := loss_error()):
            self._quiet_until = now + WAIT_LOG_PAUSE_US
            _log.warning("wait_valid() has waited for %d s, because %s", (now - since) // 1_000_000, why)

    # -- new requests

    async def wait(self, session: BaseSession, deadline: Deadline, name: bytes, needs_quorum: bool) -> None:
        """Wait until a new request can neither overtake a release, nor a verdict that the caller has to learn.

        With ``needs_quorum``, raise ``NoQuorum`` as the node would for the request itself.
        """
        keeper, patient = self._keeper, deadline.patient()

        def is_ready() -> bool:
            # Only a lock that has left its session delays a request. Checking such a lock changes ``unrest``, so
            # the result is reused only while there is none.
            situation = session.root, session.lease()[0], keeper.unrest
            if session.closed or situation == self._ready_in:
                return True
            if is_settled := keeper.has_moved_releases() and self._are_known():
                self._ready_in = situation
            return is_settled

        while not is_ready():
            keeper.wake()
            if needs_quorum:
                rows = await session.answer(session.probe())
                if reasons := [row["text"] for row in rows if row["for"] == "quorum"]:
                    raise NoQuorum(reasons[0])
            if await session.driver.wait(is_ready, patient.within(GRACE_S), session.changed):
                break
            if patient.over and keeper.has_moved_releases() and deadline.timeout:
                raise refusals.too_late(name, deadline.timeout)
            if patient.over:
                raise refusals.no_daemon(name, deadline.timeout, "an earlier lock has not reached a node yet")
        session.check_open()

    def may_have_overtaken(self, moved_releases: int) -> bool:
        """True if a request may have met a released lock. It began when ``Moves.moved_releases`` had this value."""
        return not self._keeper.has_moved_releases() or self._moves.moved_releases != moved_releases

    def _are_known(self) -> bool:
        """True if no lock awaits a verdict, and the keeper has dealt with those that it has resumed in vain."""
        moves = self._moves
        may_be_moving = self._connection.former or not moves.batches.idle
        for kept in reversed(self._keeper.locks.copy().values()) if may_be_moving else ():
            is_undecided = kept.awaits_verdict() or (kept.lost and kept in moves.batches.in_flight)
            if is_undecided and kept.unlock is None:
                return False
        return not moves.in_vain


def _unlist(name: bytes, key: int) -> None:
    handles = UNATTENDED.get(name, {})
    handles.pop(key, None)
    if not handles:  # if another thread adds one just now, its next review lists it again
        UNATTENDED.pop(name, None)


def _starts_over(new: Record, held: Record) -> bool:
    """True if the thread or task that acquired and stored ``held`` would wait for it through another client."""
    if held.holder is not None:
        return False
    ours, theirs = new.session.channel.welcome, held.session.channel.welcome
    lineages = {ours.get("lineage"), theirs.get("lineage")} - {None}  # many clusters have the default name
    is_same_cluster = ours.get("cluster") == theirs.get("cluster") and len(lineages) <= 1
    is_same_caller = held.caller is not None and held.caller is held.session.caller()
    return is_same_cluster and not COMPATIBLE[held.mode][new.mode] and is_same_caller
