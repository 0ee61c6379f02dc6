"""The keeper: the one worker of a client that has its locks kept, and resumes them in the next session.

A client may have thousands of kept locks. So each poll advances only those to which something has happened. All of
them are reviewed when the session has news, and otherwise at intervals that grow with their number.
"""

from __future__ import annotations

import atexit
import contextlib
import sys
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from dlm.client.session import refusals
from dlm.client.session.core import states
from dlm.client.session.core.base_session import BaseSession
from dlm.client.session.core.kept import UNCONFIRMED, Kept, KeptLocks
from dlm.client.session.core.lock_dialer import LockDialer
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import RESUMABLE_REASONS, SUSPENDED, Protection, ReleaseStep
from dlm.client.session.keeping.batches import Batches
from dlm.client.session.keeping.keeps import REFUSALS, TICKET_AFTER_US, Keeps, oldest
from dlm.client.session.keeping.moves import Moves
from dlm.client.session.keeping.verdicts import Verdicts
from dlm.errors import NotConnected
from dlm.protocol.restart_limits import MAX_KEPT_PER_SESSION
from vsync.flows.deadline import FOREVER, Deadline
from vsync.flows.dialer import STOPPING
from vsync.flows.flow import run
from vsync.helpers.at_exit import call_at_exit_of_child
from vsync.ipc.channel import ThreadChannel
from vsync.ipc.reply import Reply

TICKS_PER_LEASE = 8
IDLE_TICKS = 8  #: with nothing to do, before the worker rests: waking it may cost a thread
RESTING_TICKS = 64  #: between the polls of a worker that rests while it has locks
REVIEWS_PER_TICK = 250  #: locks, on average
TICKET_TICK_US = TICKET_AFTER_US // 2  #: between polls, while a local session has at most tickets to ask for
HURRY = 16  #: a tick is this much shorter while a stopping node waits for a call of the program
SETTLE_S = 2.0  #: how long the end of a client waits for its locks to reach a node


class Keeper(KeptLocks):
    """The kept locks of one connection, in one process and event loop."""

    def __init__(self, connection: LockDialer[Any], seed: bytes) -> None:
        super().__init__(seed)
        #: Called in each poll: before the node may stop, and before the table forgets a keep time.
        self.after_look: Callable[[], object] = bool
        self.on_poll: Callable[[], object] = bool  #: for a chore that is not worth a worker of its own
        self.keeps = Keeps(self, connection.changed)
        self.moves = Moves(self, connection)
        self.verdicts = Verdicts(self, self.moves, connection)
        self.resuming = self.moves.batches.in_flight  #: the locks whose RESUME is unanswered
        self._connection = connection
        self._workers: list[Callable[[], None]] = []
        self._exits = False
        self._awaited_by: BaseSession | None = None  #: see ``follow_clock``
        # Only the worker writes the rest, but ``renewed`` can make a review due.
        self._generation = 0  #: of the lease, at the last review
        self._tick_at = self._review_at = 0
        self._idle_ticks = 0
        self._stepping_back: Batches[Kept] = Batches(self.poll_soon, connection.changed)
        self._all_queued_in: BaseSession | None = None  #: a stopping session whose locks are all kept or queued
        self._ready_in: BaseSession | None = None  #: a stopping session for which nothing is left to do

    def poll_soon(self) -> None:
        self.listens = False
        if not self._workers:
            _keepers[id(self)] = self
            call_at_exit_of_child(_at_exit)
            self._workers.append(self._connection.background.worker("dlm-keeper", self._poll))
        self._workers[0]()

    def follow_clock(self, session: BaseSession) -> None:
        """The node has moved the clock that it shows, and waits until the worker has done what is due."""
        self._awaited_by = session
        self.wake()

    def renewed(self) -> None:
        """A remote node has sent a lease. Wake a resting worker if the node was evicted, or for ``after_look``."""
        session = self._connection.session
        is_evicted = session is not None and session.lease()[0] != self._generation
        if self.listens and self.locks and (is_evicted or self.after_look is not bool):
            self._review_at = 0
            self.poll_soon()

    def news(self, session: BaseSession) -> None:
        """A session has begun or ended, or its node has told its keep time or its phase."""
        self.keeps.refused, self.moves.next_try = set(), 0
        has_wishes = True in [bool(record.keep) for record in oldest(session, MAX_KEPT_PER_SESSION)]
        if self.locks or self.releasing or has_wishes or _keeps_by_default(session) or self._awaited_by is session:
            self.wake()

    # -- for the program's calls

    async def keep_now(self, locks: Sequence[Record], deadline: Deadline) -> bool:
        """Wait until these new locks are kept, or cannot be. Return False if the cluster keeps none."""
        session = locks[0].session
        records = [record for record in locks if record.is_registered]
        for record in records[:1]:
            self.keeps.warn_if_shortened(record.keep, session.root.keep_us)
        if not session.root.keep_us:  # the node has told it before the grant
            return False
        for reply in [reply for record in records if (reply := self.keeps.keep(record)) is not None]:
            if not await session.driver.wait(reply.done, deadline.patient().rest(), reply):
                raise refusals.too_late(locks[0].name, deadline.timeout)
            if reply.error is not None and getattr(reply.error, "code", "") not in REFUSALS:
                raise NotConnected(f"the lock was granted, but could not be kept: {reply.error}")
        return True

    async def make_ordinary(self, record: Record, deadline: Deadline) -> None:
        """Stop keeping a lock that the program has not asked to keep, because it is about to become persistent."""
        session = record.session
        record.loss_now()  # after a stall, the lock may exist only because the node has kept it
        record.keep = False  # first: either ``Keeps._attach`` reads this, or this finds the lock
        if (kept := self.locks.get(record.serial)) is not None:
            self.attend(kept)
            rest = deadline.patient().rest()
            if not await session.driver.wait(lambda: record.serial not in self.locks, rest, session.changed):
                raise refusals.too_late(record.name, deadline.timeout)
        if self._connection.moves:  # the node may have kept it by itself, or the keeper may not have told it yet
            record.session.post("unkeep", {"h": record.serial})

    def still_holds(self, record: Record) -> bool:
        """True if a lock of a former session is not lost."""
        kept = self.locks.get(record.serial)
        return kept is not None and kept.has_ticket and kept.check() in (None, SUSPENDED)

    def may_leave(self, session: BaseSession) -> bool:
        """True if the end of this session would cost the program no lock."""
        for record in oldest(session, MAX_KEPT_PER_SESSION + 1):
            if record.is_needed() and not self.still_holds(record):
                return False
        return len(session.registered) <= MAX_KEPT_PER_SESSION

    def end_all(self, reason: str, space: str | None = None) -> None:
        """The program has ended its handles, all or those of one lockspace."""
        for kept in self.locks.copy().values():
            if space in (None, kept.record.space):
                kept.lose(reason)
        if space is None:
            self.verdicts.close()
        if self.locks or self.releasing:
            self.wake()

    def end_with_node(self, reason: str) -> None:
        """An embedded node has ended, so no lock can be resumed, not even for its release."""
        for kept in (*self.locks.copy().values(), *self.releasing.copy()):
            kept.lose("leaving" if kept.place.over == "leaving" else reason)
            kept.has_proof = False
        self.end_all(reason)

    async def settle(self, timeout: float = SETTLE_S) -> None:
        """Before the client ends: let moves and releases finish, so that no lock stays parked until it expires."""
        connection, session = self._connection, self._connection.session
        if session is None or session.foreign or connection.closed:
            return
        if session.registered or self.releasing:
            session.channel.catch_up()
        failures = connection.failed_dials

        def is_settled() -> bool:
            for kept in reversed([*self.locks.copy().values(), *self.releasing.copy()]):  # the newest ends last
                if kept.is_in_transit():
                    return connection.failed_dials != failures
            return True

        await session.driver.wait(is_settled, timeout, connection.changed, connection.dialed)

    def at_exit(self, deadline: Deadline = FOREVER) -> None:
        """Step back: a remote program that ends must not be waited for. Its last handlers still have the locks."""
        session = self._connection.session
        can_wait = session is not None and isinstance(session.channel, ThreadChannel)
        run(self.step_back_for_exit(deadline if can_wait else None))

    async def step_back_for_exit(self, deadline: Deadline | None) -> None:
        """Make the remote locks ordinary. Without a deadline this never waits, as the event loop may have ended."""
        self._exits = True
        if deadline is not None:
            await self.settle(deadline.within(SETTLE_S))
        session = self._connection.session
        ordinary = oldest(session, MAX_KEPT_PER_SESSION) if session and session.seed and not session.closed else []
        for record in ordinary:
            record.keep = False  # first, as in ``make_ordinary``
        locks = self.locks.copy()  # only once, because the worker may step back, too
        ordinary = [record for record in ordinary if record.serial not in locks]  # the node would keep them (M12)
        for kept in locks.values():
            if deadline is not None and kept.is_at_remote_node() and (asking := kept.asking):
                # The node refuses ``unkeep`` until it has applied the KEEP.
                await kept.place.session.driver.wait(asking.done, deadline.within(SETTLE_S), asking)
            if kept.is_at_remote_node():  # even without the reply, the table may have the lock kept
                kept.record.keep = False
                self.forget(kept)
                ordinary.append(kept.record)
        for record in ordinary:
            with contextlib.suppress(RuntimeError):  # its event loop has ended
                record.session.post("unkeep", {"h": record.serial})

    # -- the worker

    def _poll(self) -> float | None:
        has_news, self._has_news = self._has_news, False  # first: later news cause another poll
        connection, session = self._connection, self._connection.session
        if session is None or session.foreign:
            return None
        self.on_poll()
        is_awaited = self._awaited_by is session
        if is_awaited:
            self._awaited_by, has_news = None, True
            self.verdicts.release_forgotten()
        now, tick = connection.clock_us(), session.channel.welcome.get("lease_us", 0) // TICKS_PER_LEASE or 1000
        generation, deadline = session.lease()
        session.channel.note_lease(generation, deadline)
        if has_news or generation != self._generation or now >= self._review_at:
            is_routine = not has_news and generation == self._generation
            self._generation, self._review_at = generation, now + tick * (1 + len(self.locks) // REVIEWS_PER_TICK)
            self.changed.update(dict.fromkeys(self._to_review(session, now, is_routine)))
        if has_news:
            self._idle_ticks = 0
        if has_news or now >= self._tick_at:
            self._tick(session, now, tick)
        for kept in self.changed.copy():
            del self.changed[kept]
            self._advance(kept, now)
        self.moves.send_batch(session, now)
        if not self._exits:
            self.keeps.send_batch(session)
        has_stepped_back, is_ready = self._step_back(now), self._is_ready(session)
        self.after_look()
        if has_stepped_back:
            self._stepping_back.send("unkeep")
            self.keeps.batches.send("keep")
            connection.changed.notify()
        if is_ready:
            self._let_node_stop(session)
        if is_awaited:
            session.post("clock_seen", {})
        return self._rest_s(session, now, tick)

    def _tick(self, session: BaseSession, now: int, tick: int) -> None:
        is_stopping = session.phase == STOPPING and not session.closed  # first: all locks are due only after this
        self.changed.update(self.releasing.copy())
        is_complete = session.closed or self._exits or self.keeps.queue_due(session, tick)
        self._all_queued_in = session if is_stopping and is_complete else None
        hurries = is_stopping and not is_complete and len(self.keeps.batches.queue) < REVIEWS_PER_TICK
        if session.gives_tickets:  # without a keep time, no lease has to be noted
            has_only_tickets = not (session.phase or self.releasing) and len(self.locks) == len(self.tickets)
            tick = TICKET_TICK_US if has_only_tickets else min(tick, TICKET_TICK_US)
        self._tick_at = now + (tick // HURRY if hurries else tick)
        self._idle_ticks = self._idle_ticks + 1 if self._is_idle(session) else 0

    def _is_idle(self, session: BaseSession) -> bool:
        """True if nothing is due until the session has news, or the program gets or releases a lock."""
        if not session.channel.remote:  # only a poll notes the last lease of a local session, for a keep time
            if self.releasing or (self.locks and (session.closed or session.phase)):
                return False
            are_settled = [
                kept.state is Protection.HELD and not kept.may_have_keep_time and self.keeps.is_content(kept)
                for kept in self.locks.copy().values()
            ]
            return False not in are_settled and not self.keeps.has_candidates(session)
        is_awaited = session.phase == STOPPING and self._ready_in is not session
        if session.closed or self.releasing or is_awaited:
            return False
        locks = self.locks.copy()
        others = [record for serial, record in session.registered.copy().items() if serial not in locks]
        has_ordinary = True in [record.is_held() for record in others]
        # A lock with ``keep=False`` has yet to step back, which may have to wait for a lease or a conversion.
        are_settled = [kept.state is Protection.HELD and kept.record.keep is not False for kept in locks.values()]
        return not has_ordinary and False not in are_settled

    def _rest_s(self, session: BaseSession, now: int, tick: int) -> float | None:
        """Return the time until the next poll; ``None`` if something else has to wake the worker."""
        due = min(self._tick_at, self.moves.next_try) if self.moves.next_try > now else self._tick_at
        rest_s = max((due - now) / 1e6, 0.001)
        if not (self.locks or self.releasing) and (session.closed or not _keeps_by_default(session)):
            return None
        self.listens = self._idle_ticks > IDLE_TICKS  # first: either a new lock reads this, or this finds the lock
        if not (self.listens and self._is_idle(session)):
            return rest_s
        return RESTING_TICKS * tick / 1e6 if self.locks else None

    # -- one lock

    def _to_review(self, session: BaseSession, now: int, is_routine: bool) -> list[Kept]:
        """Return all locks, except those of a restart that only wait and have not expired.

        A lock that is queued for RESUME is checked when its turn comes. One that is held in a stopping session has
        nothing to do until that session has news.
        """
        queued, is_waiting = self.moves.batches.queue, is_routine and session.phase == STOPPING
        return [
            kept
            for kept in self.locks.copy().values()
            if kept.lost
            or now >= kept.place.until
            or not (kept in queued or (is_waiting and not kept.place.over))
            or kept.is_cut_short(kept.place)
        ]

    def _advance(self, kept: Kept, now: int) -> None:
        """Do what is due for one lock."""
        if self.locks.get(kept.record.serial) is not kept and kept not in self.releasing:
            return
        kept.check()
        kept.record.follow(kept)
        match kept.state:
            case Protection.RELEASING:
                self._advance_release(kept, now)
            case Protection.LOST:
                self._advance_lost(kept, now)
            case Protection.PARKED:
                self.moves.batches.add(kept)
                if kept.is_cut_short(kept.place):  # no timer of a waiter expects that
                    kept.record.notify()
            case Protection.HELD if self._may_step_back(kept, now):
                self._stepping_back.add(kept)
            case Protection.HELD:
                self.keeps.queue_if_longer(kept)

    def _advance_release(self, kept: Kept, now: int) -> None:
        place, is_closed = kept.place, self._connection.closed
        has_expired = now >= max(place.until, kept.parked_until) or kept.is_cut_short(place)
        is_too_late = now >= kept.last_chance() if kept.has_proof else has_expired
        is_possible = not (is_closed or is_too_late) and kept.lost in (None, *RESUMABLE_REASONS)
        match states.release_step(
            is_over=bool(place.over),
            is_worth_a_move=is_possible and kept.is_release_worth_a_move(),
            may_arrive=bool(kept.asking) and not is_closed,
            is_lost=bool(kept.lost),
            has_only_ticket=kept.has_ticket and not kept.keep_us,
            has_expired=has_expired,
            has_lease=now < place.session.lease()[1],
            writes=len(kept.unlock or ()) > 1,
        ):
            case ReleaseStep.LET_EXPIRE:
                kept.settle(False)
            case ReleaseStep.RETURN:
                kept.end_wait(None)
            case ReleaseStep.REPORT_SESSION_OVER:
                kept.end_wait(place.session.gone())
            case ReleaseStep.REPORT_UNCONFIRMED:
                kept.end_wait(NotConnected(UNCONFIRMED))
            case ReleaseStep.REPORT_NO_QUORUM:
                kept.end_wait(NotConnected("the node had no quorum for the whole keep time"))
        if kept not in self.releasing:
            self._drop(kept)
        elif kept.needs_resume():
            self.moves.batches.add(kept)

    def _advance_lost(self, kept: Kept, now: int) -> None:
        """A lock that was resumed too late is released like a broken one, as its work may still be running (M8)."""
        was_resumed_late = kept.lost in RESUMABLE_REASONS and kept.moves
        if was_resumed_late and not kept.place.over:
            release_at = kept.release_at or now + kept.resumed.get("lock_delay_us", 0)
            if now < release_at or not self._connection.confirms_breaks:
                kept.release_at = release_at
                self.moves.in_vain.discard(kept)
                kept.record.notify()
                return
            kept.release({"h": kept.record.serial, "ivvalblk": True})
        self._drop(kept)

    def _drop(self, kept: Kept) -> None:
        """A lock has ended, perhaps only during this poll. No later one will end its conversion."""
        self.locks.pop(kept.record.serial, None)
        self.moves.batches.queue.pop(kept, None)
        self.moves.in_vain.discard(kept)
        self.tickets.discard(kept.record.serial)
        kept.record.follow(kept)
        kept.record.notify()

    def _may_step_back(self, kept: Kept, now: int) -> bool:
        return (
            not self.keeps.is_content(kept) and now < kept.place.session.lease()[1] and not kept.record.converting
        )

    def _step_back(self, now: int) -> bool:
        """Take the keep time from some locks that need it no more, if no move is due. True if there were any."""
        found = False
        for kept in self._stepping_back.next_batch() if self.moves.batches.idle else ():
            if kept.check() is None and kept.state is Protection.HELD and self._may_step_back(kept, now):
                found, self._all_queued_in = True, None
                if self.keeps.reduce_to_ticket(kept):
                    continue
                self.forget(kept)  # before the table does (M11)
                reply = Reply()
                reply.then(partial(self._stepping_back.answered, kept))
                self._stepping_back.request(kept, kept.place.session, {"h": kept.record.serial}, reply)
        return found

    # -- a stopping node

    def _is_ready(self, session: BaseSession) -> bool:
        if self._all_queued_in is not session or self._ready_in is session or not self.keeps.batches.idle:
            return False
        unkept = [
            kept
            for kept in self.locks.copy().values()
            if kept.asking or (kept.state is Protection.HELD and not kept.keep_us and self.keeps.needs_longer(kept))
        ]
        return not (unkept or self._has_news)  # last: a refusal during this poll may have made a lock due (M28)

    def _let_node_stop(self, session: BaseSession) -> None:
        self._ready_in = session
        if session.channel.remote and self.locks and self.may_leave(session):
            session.driver.spawn(partial(self._move_in_turn, session))
        else:
            session.post("ready", {})

    async def _move_in_turn(self, session: BaseSession) -> None:
        """Move to another node when the stopping one says so. Until then it renews the lease."""
        turn = session.request("move_turn", {})
        await session.driver.wait(turn.done, None, turn)
        if turn.error is None:
            session.channel.avoid_node()  # a handshake with the stopping node would be wasted
            await self._connection.leave_node(session, FOREVER)
        session.post("ready", {})


def _keeps_by_default(session: BaseSession) -> bool:
    return session.gives_tickets or bool(session.keep_us and (session.phase or session.channel.remote))


_keepers: weakref.WeakValueDictionary[int, Keeper] = weakref.WeakValueDictionary()


@atexit.register
def _at_exit() -> None:
    deadline = Deadline(SETTLE_S)
    for reference in _keepers.valuerefs():  # a copy, made in one step
        if (keeper := reference()) is not None:
            keeper.at_exit(deadline)
    if _keepers and (tunnel := sys.modules.get("vsync.ipc.remote.tunnel")):  # only remote clients load it
        tunnel.flush()
