"""The ticket of one lock: how long the lock is valid, where it is, and its release (docs/design/kept-locks.md).

The rules are in ``states.py``. The program's threads, the reader and the keeper use this without a mutex. That is
why these two classes are not fields of the record: a move replaces the ``Place`` in one step, each new ticket has a
new ``Kept``, and a slow thread's write to the previous one does no harm.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from dlm.client.session import refusals
from dlm.client.session.core import states
from dlm.client.session.core.states import (
    BROKEN,
    EVICTED,
    FORKED,
    MAX_HOLD,
    RESUMABLE_REASONS,
    SUSPENDED,
    Protection,
)
from dlm.errors import NotConnected
from dlm.protocol.idle_page import SLOTS
from dlm.protocol.keep_secrets import secret_from
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.client.session.core.base_session import BaseSession
    from dlm.client.session.core.lock_record import Record

UNCONFIRMED = "no node has confirmed the release"


class KeptLocks(ABC):
    """The locks of one connection that have a ticket. Any thread may change them, and then wakes the keeper."""

    def __init__(self, seed: bytes) -> None:
        self.locks: dict[int, Kept] = {}  #: by the number of the lock
        self.tickets: set[int] = set()  #: those that have only a ticket, or have asked for that
        self.releasing: dict[Kept, None] = {}
        self.changed: dict[Kept, None] = {}  #: the locks that the next poll advances
        self.unrest = object()  #: replaced whenever a check finds that a lock has left its session
        self.listens = False  #: the keeper rests, and a new lock or a grant has to wake it
        self.before_resume: Callable[[Any], object] = bool  #: called with the new session
        self.seed, self._secrets = seed, itertools.count()
        self._has_news = False

    @abstractmethod
    def poll_soon(self) -> None:
        """Let the keeper run."""

    def attend(self, kept: Kept) -> None:
        """Let the keeper advance one lock."""
        self.changed[kept] = None
        self.poll_soon()

    def wake(self) -> None:
        """Let the keeper review all locks."""
        self._has_news = True
        self.poll_soon()

    def new_secret(self) -> bytes:
        """Return a secret for one KEEP. ``os.urandom`` would give up the GIL for each lock."""
        return secret_from(self.seed, next(self._secrets))

    def has_moved_releases(self) -> bool:
        """True if no release waits for a move. A new request for its name would wait for its own caller."""
        for kept in reversed(self.releasing.copy()):  # noqa: SIM110 - the newest usually moves last
            if kept.is_release_delayed():
                return False
        return True

    def forget(self, kept: Kept) -> None:
        """The lock is an ordinary one from now on."""
        record = kept.record
        record.kept = None if record.kept is kept else record.kept
        self.locks.pop(record.serial, None)
        self.tickets.discard(record.serial)
        if record.keep is False:  # ``make_ordinary`` may be waiting for this
            record.notify()


class Place:
    """A session that has the lock, as a view for its lockspace. Any thread that checks the lock writes to it."""

    __slots__ = ("generation", "is_arriving", "over", "over_at", "session", "until")

    def __init__(self, session: BaseSession, generation: int, until: int) -> None:
        self.session = session
        self.generation = generation  #: of the leases that count
        self.until = until  #: the end of the keep time. A stale write can only shorten it
        self.over: str | None = None  #: why this session has the lock no longer. Set once, never cleared
        self.over_at = 0  #: when that was first noticed
        self.is_arriving = False  #: the lock has just moved here, and a pending release may not have been sent yet


class Kept:
    """It exists from the request for a ticket on, because the table may have the ticket without a reply."""

    def __init__(self, record: Record) -> None:
        session = record.session
        self.record = record
        self.keeper = session.keeper

        # The thread that sends a request writes these, and then the reader that handles the reply.
        self.asking: Reply | None = None  #: KEEP or RESUME is in flight; settled when its reply has been applied
        self.secret = secret_from(session.seed, record.serial) if session.seed else self.keeper.new_secret()
        self.next_secret: bytes | None = None  #: of a repeated KEEP whose result is not known (M13)
        self.asked_us = 0  #: the keep time that was last requested in this place
        self.may_have_keep_time = False  #: in the table, which can be ahead of the library or behind it
        #: For each session that may have the lock: whether its end has freed it (M2).
        self.hang_ups: list[Callable[[], bool]] = [session.channel.hang_up_watch()]

        # The reader writes these.
        self.place = Place(session, session.lease()[0], 0)
        self.has_ticket = False  #: from the reply to KEEP on (M1); until then the lock is valid as an ordinary one
        self.keep_us = 0  #: from that reply. The keeper resets it while no request is in flight (M11)
        self.has_proof = False  #: the last reply has shown that nobody can have had the lock in secret (M23)
        #: Without a reply to KEEP: until when a release is worth a move, so that others wait less.
        self.parked_until = session.lease()[1] + session.root.keep_us
        self.resumed: Mapping[str, Any] = {}  #: the reply to the last RESUME that has succeeded

        # The keeper writes these.
        self.moves = 0
        self.release_at = 0  #: when it releases a lock that was resumed too late (M8)

        # Any thread writes these.
        self.lost: str | None = (
            None  #: why the ticket is worth nothing. Unlike ``Record.lost``, also after a release
        )
        self.unlock: Mapping[str, Any] | None = None  #: the arguments of its release
        self.unlock_sent = False
        self.is_released: bool | None = None  #: whether the table is known to have the release, once that has ended
        self.freed = Reply()  #: the release has ended, or its caller has waited for as long as is guaranteed

    @property
    def state(self) -> Protection:
        """``asking`` is read before the place, because the reader replaces that first."""
        is_releasing, is_asking = self.unlock is not None, self.asking is not None
        return states.protection(is_releasing, is_asking, bool(self.lost), self.has_ticket, bool(self.place.over))

    def check(self) -> str | None:
        """Count the latest lease, ask ``states.validity``, and store a loss."""
        place, keep_us, record = self.place, self.keep_us, self.record
        session = place.session
        generation, deadline = lease = session.lease()
        noted = session.channel.last_deadlines.get(place.generation, 0)
        if session.foreign:
            return FORKED
        is_marked = session.marks[record.serial % SLOTS] == -record.serial
        if keep_us:
            last_lease = max(noted, deadline if generation == place.generation else 0)
            has_left = bool(place.over or self.lost or is_marked)
            place.until = states.kept_until(place.until, last_lease, keep_us, has_left)
        ended = session.closed or (EVICTED if generation > place.generation else None)
        over = place.over = place.over or ended  # without a call, or it could erase the reason of another thread
        now, resume_until = session.clock_us(), 0
        if over:
            place.over_at, self.keeper.unrest = place.over_at or now, object()
            is_wanted = states.is_wanted(record.interest, record.is_dropped, record.relied_on, record.told)
            resume_until = states.resume_until(
                self.last_chance(), self.has_proof, is_wanted, self.unlock is not None
            )
        until = 0 if self.is_cut_short(place) else place.until
        has_hung_up = True in [hung_up() for hung_up in self.hang_ups]
        limit = record.hold_until
        reason = states.validity(
            now, lease, place.generation, over, is_marked, limit,
            may_move=True, kept_until=until if keep_us else None, resume_until=resume_until,
            has_hung_up=has_hung_up,
        )  # fmt: skip
        if place is not self.place:  # the reply to RESUME may have been unread for so long that it proves nothing
            return self.check()
        if reason == MAX_HOLD and not self.lost and record.is_renewed_after_all(limit):
            return self.check()
        if reason and reason != SUSPENDED:
            self.lose(reason)
        return self.lost or reason

    def is_cut_short(self, place: Place) -> bool:
        """True if the node has ended the lease before its deadline, and the keep time has passed since."""
        return 0 < self.keep_us <= place.session.overdue_us(place.generation)

    def last_chance(self) -> int:
        """Return until when RESUME is worth a try, once the place is over."""
        place = self.place
        if place.session.overdue_us(place.generation):  # the deadlines that it has published are void
            return states.last_chance(place.over_at + self.keep_us, place.over_at)
        return states.last_chance(max(place.until, self.parked_until), place.over_at)

    def needs_resume(self) -> bool:
        """True if RESUME should be sent, to hold the lock again or to release it."""
        self.check()
        is_wanted = self.is_released is None if self.unlock is not None else not self.lost
        return is_wanted and not self.asking and bool(self.place.over)

    def awaits_verdict(self) -> bool:
        """True if the lock is suspended between two sessions. The *verdict* is the reply to its RESUME."""
        place = self.place
        return self.check() == SUSPENDED and bool(place.over) and place is self.place

    def is_release_worth_a_move(self) -> bool:
        """A parked lock without a keep time blocks nobody, so its release matters only for a value block."""
        return self.may_have_keep_time or (self.has_proof and "valblk" in (self.unlock or ()))

    def is_in_transit(self) -> bool:
        """True if the lock might stay parked if the client ended now."""
        self.check()
        if not self.is_release_worth_a_move():
            return False
        if self.unlock is not None:  # a local daemon frees the locks of a client that hangs up
            return self.is_released is None and bool(self.place.over or self.place.session.channel.remote)
        return bool(self.place.over and not self.lost)

    def is_at_remote_node(self) -> bool:
        """True if the program holds the lock in a remote session, whether or not KEEP has been answered."""
        is_held = self.check() in (None, SUSPENDED) and self.unlock is None
        return is_held and not self.place.over and self.place.session.channel.remote

    def is_release_delayed(self) -> bool:
        """True if a request that is sent now could reach the table before the release of this lock."""
        is_forked, place = self.check() == FORKED, self.place
        is_moving = bool(place.over) and (bool(self.asking) or self.is_release_worth_a_move())
        return not is_forked and (is_moving or place.is_arriving)

    def lose(self, reason: str) -> None:
        """The lock is permanently lost. The first reason stays."""
        is_news, self.lost = not self.lost, self.lost or reason
        if is_news and self.unlock is None and self.record.is_needed():
            self.record.report_loss(reason, bool(self.keep_us))

    def outlives(self, reason: str, session: BaseSession) -> bool:
        """Note a loss that a session reports. Return True if the lock may still be resumed."""
        place = self.place
        if reason in RESUMABLE_REASONS and place.session.root is not session.root:  # the lock has moved meanwhile
            return not self.lost
        if reason not in RESUMABLE_REASONS or not self.has_ticket:
            self.lose(reason)
        if reason in RESUMABLE_REASONS and not place.over:
            self.check()  # counts the last lease of this place
            place.over = reason
        self.keeper.attend(self)
        return self.check() in (None, SUSPENDED)

    # -- replies of the node

    def confirm(self, result: Mapping[str, Any]) -> None:
        """All members have the KEEP, so the lock may count on the keep time (M1)."""
        if not self.has_ticket:
            self.place.generation = int(result["generation"])
        if not self.keep_us:
            self.place.until = 0  # an earlier keep time may have been longer
        self.keep_us, self.has_proof = max(self.keep_us, int(result["keep_us"])), self._expects_proof(result)
        self.may_have_keep_time, self.has_ticket = bool(self.keep_us), True
        self.check()

    def is_proof(self, result: Mapping[str, Any]) -> bool:
        """True if a reply has the proof of M23. A stalled caller may not have read its fencing token yet."""
        return states.is_proof(self.record.fence or 1, result.get("watermark"))

    def _expects_proof(self, result: Mapping[str, Any]) -> bool:
        """A lock without a token gets the benefit of the doubt. Only the reply to a late RESUME decides."""
        return self.is_proof(result) or (not self.record.fence and "watermark" in result)

    def use_next_secret(self) -> None:
        """The table has applied the latest KEEP."""
        self.secret, self.next_secret = self.next_secret or self.secret, None

    def arrive(self, place: Place, result: Mapping[str, Any]) -> None:
        """RESUME has succeeded."""
        assert self.place.over, "a lock takes leases from one session at a time (M7)"
        self.resumed, self.hang_ups = result, self.hang_ups[-1:]
        self.next_secret, self.asked_us, self.has_proof = None, 0, self._expects_proof(result)
        place.is_arriving = True  # first: a new request for the name must not overtake the release
        self.place = place
        self.send_unlock()
        place.is_arriving = False

    def vanish(self, code: str) -> None:
        """RESUME has shown that the table no longer has the lock, or has sealed it."""
        # While a kept lock is valid, only its own release can have removed it (M9).
        was_released = code == "unknown" and self.unlock_sent and bool(self.keep_us) and self.check() is None
        self.lose(BROKEN if code == BROKEN else self.place.over or EVICTED)
        self.parked_until = self.place.until = 0
        self.has_proof = False
        if self.unlock is not None:
            is_in_doubt = "value" in self.unlock and self.record.may_be_refused(self.unlock["value"])
            self.settle(was_released and not is_in_doubt)  # the lost reply may have been a refusal

    def answered(self, error: Exception | None) -> None:
        """The reply to KEEP or RESUME has been applied."""
        asking, self.asking = self.asking, None
        assert asking is not None
        self.keeper.changed[self] = None
        asking.settle({}, error)

    # -- the release

    def release(self, args: Mapping[str, Any]) -> Reply:
        """Send the unlock, now or after the next move. Return the reply that says whether the table has it."""
        # Only the record knows whether its release came before its hold limit.
        may_write = self.lost in (None, MAX_HOLD, *RESUMABLE_REASONS) and not self.release_at
        self.keeper.releasing[self] = None  # first: the keeper drops a released lock that has no entry
        self.unlock = self.unlock or (args if may_write else {"h": self.record.serial, "ivvalblk": True})
        if self.is_released is not None:  # an earlier one; read after the entry, as ``settle`` may be running
            self.keeper.releasing.pop(self, None)
        if not self.unlock_sent:
            self.send_unlock()
        self.keeper.attend(self)
        return self.freed

    def send_unlock(self) -> None:
        """Send the unlock if a session has the lock. Two threads may both do that: the second one is refused."""
        place, reply = self.place, Reply()
        self.check()
        if self.unlock is None or place.over:
            return

        def answered() -> None:
            reply.listeners.clear()  # or the cycle would wait for the garbage collector
            if reply.error is None:
                self.settle(True)
            elif refusals.refused_value(reply.error, self.record.name):
                self.end_wait(reply.error)
                self.settle(True)
            else:
                place.over = place.over or "moved"
                self.check()  # new requests must notice that
                self.keeper.attend(self)

        reply.then(answered)
        place.session.request("unlock", self.unlock, reply)
        self.unlock_sent = True

    def end_wait(self, error: Exception | None) -> None:
        """Let a call return that waits for the release. The release itself may still be in progress."""
        if not self.freed.settled:
            self.freed.settle({}, error)

    def settle(self, known: bool) -> None:
        """The release has ended; ``known``: the table has it."""
        self.is_released = known or bool(self.is_released)
        self.end_wait(None if known else NotConnected(UNCONFIRMED))
        self.keeper.releasing.pop(self, None)
        self.keeper.changed[self] = None
        self.record.notify()
