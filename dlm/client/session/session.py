"""What happens to the locks of a session when the program requests or drops one, or the node has news."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from dlm.client.session.core import states
from dlm.client.session.core.base_session import SERVICE, BaseSession
from dlm.client.session.core.kept import Kept
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import BROKEN, DAEMON_GONE, FORKED, DropStep
from dlm.client.session.keeping.keeper import Keeper
from dlm.client.session.keeping.verdicts import UNATTENDED
from dlm.client.session.owners.surroundings import ENCLOSING, ClientBlock
from dlm.protocol.keep_secrets import SECRET_BYTES
from dlm.types.names import name_text
from vsync.flows.dialer import Dialer
from vsync.flows.janitor import Note
from vsync.helpers.forked import close_in_child

if TYPE_CHECKING:
    from dlm.client.session.connection import Connection
    from vsync.ipc.channel import Channel
    from vsync.ipc.reply import Reply

_log = logging.getLogger("dlm")
_ABOUT_ONE_LOCK = frozenset({"blocking", "lost", "kept", "unkept"})  #: kinds of pushes


class _HandleNote(Note):
    """Refers to the handle of a record."""

    __slots__ = ("record",)

    record: Record

    def sweep(self) -> None:
        if (record := getattr(self, "record", None)) is not None:  # an interrupt may have struck ``register``
            del self.record  # this cycle, and that of a ticket, would wait for the garbage collector
            record.kept = None if record.released or record.lost else record.kept
            cast(Session, record.session).on_drop(record)


class Session(BaseSession):
    """The channel calls ``_on_push`` and ``_on_close``."""

    __slots__ = ("block_records", "closing", "connection", "enclosing_blocks", "observers")

    keeper: Keeper

    def __init__(self, connection: Connection, channel: Channel) -> None:
        self.connection, self.watch = connection, connection.watch
        self.observers, self.block_records = connection.observers, connection.block_records  #: for the fast paths
        self.enclosing_blocks: Callable[[], tuple[ClientBlock, ...]] = ENCLOSING.get  #: a ``Loan`` adds its own
        super().__init__(
            channel, self.watch.driver, connection.clock_us, connection.client_key, connection.changed,
            connection.keeper, connection.losses,
        )  # fmt: skip
        self.changed.of_all.listeners.add(self.watch.notice)
        self._lease_at_push = channel.lease_deadline()
        self.serials = connection.serials  #: the numbers of locks
        self.closing: dict[object, str] = {}  #: the lockspace of each ``close_space`` in progress
        self.recoveries: dict[str, list[Any]] = defaultdict(list)  #: by lockspace: pushed, and not taken yet
        self.counts: set[Reply] = set()  #: unanswered additions; closing the session would hide their outcome
        self.counts_ended = False  #: the node applies no unanswered addition; read it in ``root``
        self.mirrors: dict[int, Callable[[Any], None]] = {}  #: by number: who gets the pushes of each watch
        self.shared: dict[str, Any] = {}  #: what recipes have once for each session
        if connection.moves and connection.keep is None and "auto_keep" in channel.welcome.get("features", ()):
            self.seed = connection.random_bytes(SECRET_BYTES)
        self.has_only_tickets = connection.is_embedded
        close_in_child(self._forked)
        channel.on_push(SERVICE, self._on_push)
        channel.on_close(self._on_close)
        if channel.shared is not None and connection.reads_marks:
            self.post("reads_marks", {})
        if channel.remote:
            channel.needs_lease = lambda: needs_lease(self, connection)
            channel.renewed.listeners.add(self.keeper.renewed)
            self.post("reads_marks", {"in_order": True})
        if channel.remote and connection.reconnect:
            channel.worth_until = lambda: worth_until(self)
            channel.on_unserved = lambda: self.driver.later(lambda: connection.search(self))
        if connection.moves:
            channel.may_leave = lambda: not self.counts and self.keeper.may_leave(self)
            self.post("watch_keeping", {"only_tickets": True} if connection.is_embedded else {})
        if self.seed:
            self.post("auto_keep", {"secret": self.seed})

    def register(self, record: Record, handle: object) -> None:
        """Add a lock. That happens before its request is sent, so that no loss can be missed."""
        if UNATTENDED and record.name in UNATTENDED:
            self.keeper.verdicts.make_way(record, record.name)
        record.caller = self.caller()
        blocks = record.blocks = self.enclosing_blocks()
        if self.connection.keep is not None:
            record.keep = self.connection.keep
        note = record.handle = _HandleNote(handle, self.driver.later)
        note.record = record
        self.registered[record.serial] = record
        if blocks:
            for block in blocks:
                if (listed := self.block_records.get(block)) is not None:
                    listed[record.serial] = record
                    if not record.user and len(listed) > block.prune_at:  # a cached lock reuses its number
                        block.prune_at = _prune(listed)
        if self.keeper.listens:
            self.keeper.wake()
        if self.closing and self.space in self.closing.copy().values():
            record.mark_lost("space_closed")

    def records(self) -> list[Record]:
        """Return the locks whose handles the program has and has not released, oldest first."""
        return [record for _, record in sorted(self.registered.copy().items()) if not record.is_dropped]

    def records_of(self, xid: int, owner: int) -> list[Record]:
        """Return the locks that belong to a transaction, thread or task.

        After a crash, each of thousands of tasks may ask. A closed session gets no further locks, so it keeps an
        index by holder. Whoever gives a lock another holder replaces ``indexes``, and a slower build is lost.
        """
        indexes = self.root.indexes if self.closed else []
        if not indexes:
            index: dict[object, list[Record]] = {}
            for record in self.registered.copy().values():
                holder = record.holder
                for key in (None,) if holder is None else (("xid", holder[0]), ("owner", holder[1])):
                    index.setdefault(key, []).append(record)
            indexes.append(index)
        keys = None, ("owner", owner), ("xid", xid or None)
        found = {record.serial: record for key in keys for record in indexes[0].get(key, ())}
        records = [record for serial, record in sorted(found.items()) if self.registered.get(serial) is record]
        return [record for record in records if record.belongs_to(xid, owner)]

    def handles(self) -> list[Any]:
        """Return those handles."""
        return [held for record in self.records() if (held := record.handle())]

    def on_drop(self, record: Record) -> None:
        """The program has dropped a handle."""
        if self.foreign or not (record.is_registered and record.is_dropped):  # a block may have given it a new one
            return
        step = states.on_drop(self.connection.dropped == "release", record.relied_on, record.told, record.attention)
        match step:
            case DropStep.RELEASE:
                record.release_dropped()
            case DropStep.GIVE_UP:
                self.keeper.verdicts.dropped(record)
                self.registered.pop(record.serial, None)
            case DropStep.HOLD if not (self.closed or record.noticed_loss):
                text = (
                    "lock %r stays held until its client is closed: the program has dropped its handle; use `with`"
                )
                _log.warning(text, name_text(record.name))
        if step is not DropStep.HOLD and record.end_dropped_whole is not None:
            record.end_dropped_whole()

    def _on_push(self, kind: str, data: Any) -> None:
        if kind == "watched":  # no lock has changed
            if (mirror := self.mirrors.get(data["w"])) is not None:
                mirror(data)
            return
        if kind == "blocking":
            self.cache.end(data["h"])
            if (record := self.registered.get(data["h"])) is not None:
                record.note_blocking(int(data["mode"]))
        elif kind == "lost":
            self._on_lost(data["h"], str(data.get("reason", BROKEN)))
        elif kind == "space_lost":  # so many locks that the push for each comes later
            self.cache.leave(data["space"])
            for record in self.records():
                if record.space == data["space"]:
                    record.lose_grant(data["reason"])
        elif kind == "keeping":
            self.keep_us, self.phase = int(data["keep_us"]), str(data["phase"])
            self.gives_tickets = bool(data.get("tickets")) and not self.is_remote
            self.keeper.news(self)
        elif kind == "clock":
            for follow in self.connection.on_clock.copy().values():
                follow()
            self.keeper.follow_clock(self)
        elif kind == "kept":
            self.keeper.keeps.kept_by_node(self, data)
        elif kind == "unkept":
            self.keeper.keeps.unkept_by_node(data["h"])
        elif kind == "counts_ended":
            self.counts_ended = True
        elif kind == "recover":
            self.recoveries[data["space"]].append(data)
        # The first push after an eviction must not leave the other locks waiting for theirs.
        before, lease = self._lease_at_push, self.channel.lease_deadline()
        self._lease_at_push = lease
        if kind not in _ABOUT_ONE_LOCK or lease[0] != before[0] or lease[1] < before[1]:
            self.changed.notify()
        else:
            kept = self.keeper.locks.get(data["h"])
            record = self.registered.get(data["h"]) or (kept.record if kept else None)
            self.changed.notify_only(record.observed if record else None)

    def _on_lost(self, serial: int, reason: str) -> None:
        self.cache.end(serial)
        if (kept := self.keeper.locks.get(serial)) is not None:  # the program may have released the lock
            kept.outlives(reason, self)
        if (record := self.registered.get(serial)) is not None and record.is_dropped:
            record.report_if_dropped(reason)
        elif record is not None:
            record.mark_lost(reason, self)
            if (
                reason == BROKEN
            ):  # also during a release, because after the confirmation nothing else shows the loss
                record.lost = record.lost or BROKEN
        if reason == BROKEN and self.connection.confirms_breaks:
            self.post("confirm_break", {"h": serial})

    # -- endings

    def close_space(self) -> None:
        """End all handles in this lockspace, then close the lockspace. The session goes on.

        The node drops every lock whose request it reads before the close. So until the close is sent, ``register``
        ends the handles that other threads add.
        """
        call = object()
        try:
            self.closing[call] = self.space
            self.keeper.end_all("space_closed", self.space)
            for record in self.records():
                if record.space == self.space:
                    record.mark_lost("space_closed")
            self.cache.leave(self.space)  # after the handles, as one of them may just have become idle
            self.window.close_space(self.space)
            self.post("space_close", {"space": self.space})
            del self.closing[call]
        except BaseException:  # not ``finally``, where an interrupt could skip the removal
            self.closing.pop(call, None)
            raise

    def end_all(self, reason: str) -> None:
        """Mark all handles as lost."""
        self.connection.expect_restart(self.root)  # first: a caller that finds the session closed reads this
        reason = self.root._closed = self.closed or reason
        for record in self.records():
            record.mark_lost(reason, self)
        for record in self.registered.copy().values():
            record.report_if_dropped(reason)
        self.connection.ended(self.root)
        self.changed.notify()

    def _on_close(self, text: str) -> None:
        self.farewell = text
        self.end_all(DAEMON_GONE)

    def _forked(self) -> None:
        self._closed = FORKED
        self.cache.idle.clear()
        self.changed.listeners.clear()
        self.changed.of_all.listeners.clear()


def _prune(listed: dict[int, Record]) -> int:
    """Remove the locks that no longer concern a ``with client`` block. Return the size for the next call.

    Of the locks that were given up after stopped work, one stays, because the block has to raise its loss.
    """
    has_stopped_work = False
    for serial, record in listed.copy().items():
        if record.is_registered:
            continue
        if record.ends_with_block() and not has_stopped_work:
            has_stopped_work = True
        elif serial in listed and listed[serial] is record:  # in one step, because a cached lock may be reused
            del listed[serial]
    return 2 * len(listed) + 16


# -- renewal ---------------------------------------------------------------------------------------------------
# What the locks of a remote session mean for its pace (``vsync.ipc.remote.pace``).
#
# The tunnel's thread calls these functions, so they only read.

#: A rest uses up to two thirds of a lease. A lock that is kept for fewer leases than this cannot spare that.
RESTING_KEEP_LEASES = 2


def needs_lease(session: BaseSession, connection: Dialer[Any]) -> bool:
    """True if the session holds a lock that is not kept, or only briefly. A waiting request needs no lease.

    A shorter delay suffices to suspend or close a session that rests. So one with locks or requests does not rest
    if the program would notice that: through ``on_state``, or because its client does not reconnect.
    """
    assert session.channel.pace is not None
    if session.registered and (connection.on_state or not connection.reconnect):
        return True
    least_keep_us = RESTING_KEEP_LEASES * session.channel.pace.answer.lease
    for serial, record in session.registered.copy().items():
        kept = session.keeper.locks.get(serial)
        if (kept is None or kept.keep_us < least_keep_us) and record.needs_lease():
            return True
    return False


def worth_until(session: Session) -> int | None:
    """Return when the next kept lock expires, or else when one would. ``None``: no lock, request or watch."""
    keeper, now = session.keeper, session.clock_us()
    if not (session.registered or keeper.locks or keeper.releasing or session.mirrors):
        return None
    expiries = [_expiry(kept) for kept in keeper.locks.copy().values() if kept.keep_us and not kept.lost]
    last_lease = max(session.channel.last_deadlines.copy().values(), default=0)
    return min([expiry for expiry in expiries if expiry > now], default=last_lease + session.keep_us)


def _expiry(kept: Kept) -> int:
    """``place.until`` lags behind the leases that have arrived since the keeper's last poll."""
    place = kept.place
    last_lease = 0 if place.over else place.session.channel.last_deadlines.get(place.generation, 0)
    return max(place.until, last_lease + kept.keep_us)
