"""Decides which locks of a client are kept and when, and sends KEEP for them.

By default a remote lock is kept when it has been held for a moment, so that brief locks cost nothing. A local one
is kept from when its node drains or stops until it is resumed. Otherwise it gets only a ticket, after a second. So
it can be resumed after a fault, and yet the locks of a dead host are free after one lease.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Mapping
from functools import partial
from typing import Any

from dlm.client.session.core.base_session import BaseSession, Changes
from dlm.client.session.core.kept import Kept, KeptLocks
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import NEW, REQUESTED, SUSPENDED, Interest, Protection
from dlm.client.session.keeping.batches import Batches
from dlm.protocol.restart_limits import MAX_KEPT_PER_SESSION, MAX_TICKETS_PER_SESSION
from vsync.ipc.reply import Reply

TICKET_AFTER_US = 1_000_000  #: A default local lock gets a ticket when it has been held for so long.

#: After these errors it is certain that KEEP has changed nothing.
REFUSALS = frozenset({"not_supported", "too_many", "closing", "unknown", "unknown_verb", "exists"})

_log = logging.getLogger("dlm")


class Keeps:
    """The KEEP requests of one keeper. Locks are identified by their numbers."""

    def __init__(self, keeper: KeptLocks, changed: Changes) -> None:
        self._keeper = keeper
        self.batches: Batches[int] = Batches(keeper.poll_soon, changed)
        #: Not asked for again until the node has news: a lock, and whether it was refused a keep time or only a
        #: ticket. The refusal of a ticket may follow the news of a stop, and must not cost the lock then (M28).
        self.refused: set[tuple[int, bool]] = set()
        self.tickets = keeper.tickets
        #: When ``queue_due`` first found each lock held: by its number, and that of the use of a cached lock.
        self._held_since: dict[tuple[int, int], int] = {}
        self._warned: set[int] = set()  #: The keep times about which there has been a warning.

    # -- in the keeper

    def queue_due(self, session: BaseSession, tick: int) -> bool:
        """Queue the locks whose time has come. Return False if a request or a release is still in progress."""
        now = session.clock_us()
        before, self._held_since, is_complete = self._held_since, {}, True
        locks, queued = self._keeper.locks, self.batches.queue
        room = MAX_TICKETS_PER_SESSION - len(self.tickets)
        for record in oldest(session, MAX_KEPT_PER_SESSION) if session.keep_us or session.gives_tickets else ():
            if record.serial in locks or record.keep is False or self._was_refused(record, session):
                continue
            is_for_ticket = not _wants_keep_time(record, session)
            if is_for_ticket and not (room > 0 and _wants_ticket(record, session)):
                continue
            if session.phase and record.serial in queued:  # thousands may wait there for several ticks
                continue
            if record.is_in_transit():
                is_complete = False
            elif record.is_held():
                use = record.serial, 0 if record.is_dropped else record.user
                since = self._held_since[use] = before.get(use, now)
                is_lasting = now - since >= (TICKET_AFTER_US if is_for_ticket else tick)
                room -= is_for_ticket
                if session.phase or is_lasting or (record.keep and record.is_needed()):
                    self.batches.add(record.serial)
        # In place, because the reader may add to the set, or replace it.
        self.refused.difference_update([each for each in self.refused.copy() if each[0] not in session.registered])
        return is_complete

    def _was_refused(self, record: Record, session: BaseSession) -> bool:
        """True if the node has refused what this lock needs now."""
        return (record.serial, _wants_keep_time(record, session)) in self.refused

    def has_candidates(self, session: BaseSession) -> bool:
        """True if a lock of a local session may become due without any news from the node."""
        locks, has_room = self._keeper.locks, len(self.tickets) < MAX_TICKETS_PER_SESSION
        for record in oldest(session, MAX_KEPT_PER_SESSION):
            if record.serial in locks or self._was_refused(record, session):
                continue
            is_waiting = record.life in (NEW, REQUESTED) and not record.is_dropped  # its grant wakes the keeper
            if session.phase or record.keep or (has_room and not is_waiting and _wants_ticket(record, session)):
                return True
        return False

    def needs_longer(self, kept: Kept) -> bool:
        """True if a lock has only a ticket and needs a keep time, or if the cluster's keep time has risen."""
        return _wanted_us(kept) > max(kept.keep_us, kept.asked_us)

    def queue_if_longer(self, kept: Kept) -> None:
        """Queue a lock again if it needs a longer keep time."""
        if self.needs_longer(kept):
            self.batches.add(kept.record.serial)

    def is_content(self, kept: Kept) -> bool:
        """True if a lock has what it should have, or more only in a way that ``queue_if_longer`` deals with."""
        record, session = kept.record, kept.place.session.root
        if _wants_keep_time(record, session):
            return True
        return not kept.may_have_keep_time and self._may_retain_ticket(kept)

    def _may_retain_ticket(self, kept: Kept) -> bool:
        serial, session = kept.record.serial, kept.place.session.root
        has_room = serial in self.tickets or len(self.tickets) < MAX_TICKETS_PER_SESSION
        is_of_use = kept.has_proof and _wants_ticket(kept.record, session)
        return is_of_use and has_room and not self._was_refused(kept.record, session)

    def reduce_to_ticket(self, kept: Kept) -> bool:
        """Take the keep time from a lock, and add a KEEP to the batch. Return False if it should be ordinary."""
        if not self._may_retain_ticket(kept):
            if not kept.may_have_keep_time:  # a new ticket would be of no more use
                self.refused.add((kept.record.serial, False))
            return False
        kept.keep_us = kept.asked_us = 0  # before the table does (M11)
        self._send_again(kept)
        return True

    def send_batch(self, session: BaseSession) -> None:
        """Send the next requests."""
        for serial in self.batches.next_batch():
            if (kept := self._keeper.locks.get(serial)) is not None:
                if kept.state is Protection.HELD and _wanted_us(kept) > kept.keep_us:
                    self._send_again(kept)
            elif (record := session.registered.get(serial)) is not None:
                self.keep(record, in_batch=True)
        self.batches.send("keep")

    def _send_again(self, kept: Kept) -> None:
        """With a new secret, because KEEP resets the move number (M13)."""
        kept.next_secret, kept.asking = self._keeper.new_secret(), Reply()
        self._send(kept, kept.next_secret, in_batch=True)

    # -- in any thread

    def keep(self, record: Record, *, in_batch: bool = False) -> Reply | None:
        """Ask the node to keep a lock, unless that was done. Return the reply, if one is due."""
        if not record.is_dropped and record.loss_now() not in (None, SUSPENDED):
            return None
        new = Kept(record)
        asking = new.asking = Reply()
        try:
            if (kept := self._keeper.locks.setdefault(record.serial, new)) is not new:
                return kept.asking
            if not self._attach(kept):
                kept.answered(None)  # another thread may wait for it
                return None
            self._send(kept, kept.secret, in_batch=in_batch)
        except BaseException:  # an interrupt; without a request, no reply would ever end ``asking``
            if self._keeper.locks.get(record.serial) is new and not (new.asked_us or record.serial in self.tickets):
                self._keeper.forget(new)
                new.answered(None)
            raise
        return asking

    def warn_if_shortened(self, choice: bool | float | None, keep_us: int) -> None:
        """Warn once if a program asks for more seconds than the cluster allows."""
        if choice is None or isinstance(choice, bool) or choice <= keep_us / 1e6:
            return
        if keep_us not in self._warned:
            self._warned.add(keep_us)
            remedy = "to raise it" if keep_us else "a single node needs a state directory to keep locks. Then"
            text = "keep=%g is reduced to the cluster's keep time, %g s; %s: vsync config set timing.keep_ms=%d"
            _log.warning(text, choice, keep_us / 1e6, remedy, round(1000 * choice))

    def _attach(self, kept: Kept) -> bool:
        """Route the release of a lock through ``kept``. Return False if it is too late for that."""
        record = kept.record
        is_held = record.begin_keeping(kept) and record.is_registered
        if is_held and record.keep is not False:  # read last; see ``Keeper.make_ordinary``
            return True
        self._keeper.forget(kept)
        return False

    def _send(self, kept: Kept, secret: bytes, *, in_batch: bool) -> None:
        record, session, wanted_us = kept.record, kept.place.session, _wanted_us(kept)
        args: dict[str, Any] = {"h": record.serial, "secret": secret}
        if limit := _limit_us(record.keep):
            args["keep_us"] = limit
        if not wanted_us and record.keep is not False and session.root.gives_tickets:
            args["ticket_only"] = True
            self.tickets.add(record.serial)
        else:
            kept.may_have_keep_time = True
            self.tickets.discard(record.serial)
        kept.asked_us, reply = wanted_us, Reply()
        reply.then(partial(self._answered, kept, reply))
        if in_batch:
            self.batches.request(record.serial, session, args, reply)
        else:
            session.request("keep", args, reply)

    # -- in the reader

    def _answered(self, kept: Kept, reply: Reply) -> None:
        reply.listeners.clear()
        serial = kept.record.serial
        if reply.error is None:
            kept.use_next_secret()
            kept.confirm(reply.result)
            if kept.keep_us:  # a node may give that in place of a ticket (M28)
                self.tickets.discard(serial)
        elif getattr(reply.error, "code", "") in REFUSALS:
            kept.next_secret = None
            if not kept.keep_us:
                self.refused.add((serial, bool(kept.asked_us)))
            if not kept.has_ticket:
                self._keeper.forget(kept)
            if not kept.asked_us and kept.place.session.root.phase:  # before the keeper can find its batch complete
                self._keeper.wake()
        kept.answered(reply.error)
        kept.record.notify()
        self.batches.answered(serial)

    def kept_by_node(self, session: BaseSession, result: Mapping[str, Any]) -> None:
        """The node has kept a lock because this program did not ask for that in time (M12)."""
        record = session.registered.get(result["h"])
        if record is None:
            return
        kept = self._keeper.locks.setdefault(record.serial, Kept(record))
        if not kept.has_ticket and (kept.unlock is not None or self._attach(kept)):
            kept.confirm(result)
            self._keeper.attend(kept)

    def unkept_by_node(self, serial: int) -> None:
        """The node has removed the ticket of a lock that has no keep time."""
        if (kept := self._keeper.locks.get(serial)) is not None:
            kept.has_proof = False
            self._keeper.attend(kept)


def _wants_keep_time(record: Record, session: BaseSession) -> bool:
    if session.has_only_tickets:
        return False
    return bool((session.channel.remote or session.phase) if record.keep is None else record.keep)


def _wants_ticket(record: Record, session: BaseSession) -> bool:
    """True if a lock should have at least a ticket. That is of use only after a suspension."""
    return record.keep is not False and session.gives_tickets and record.interest is not Interest.NEVER


def _limit_us(choice: bool | float | None) -> int:
    """Return the longest keep time that the program wants; 0 if it has set no limit."""
    return 0 if choice is None or isinstance(choice, bool) else 1000 * max(int(choice * 1000), 1)


def _wanted_us(kept: Kept) -> int:
    session = kept.place.session.root
    allowed = session.keep_us if kept.keep_us or _wants_keep_time(kept.record, session) else 0
    return min(allowed, _limit_us(kept.record.keep) or allowed)


def oldest(session: BaseSession, count: int) -> list[Record]:
    """Return the first records of a session in one step, because other threads add some.

    ``chain`` begins to iterate only inside ``list``, where no other thread runs.
    """
    return list(itertools.islice(itertools.chain(session.registered.values()), count))
