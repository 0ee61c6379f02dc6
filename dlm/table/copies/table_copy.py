"""This node's copy of the lock table, and what keeps it equal to the copies of the other members.

Messages come in the agreed order, and ``apply`` returns what the table has decided. At a primary view the members'
summaries decide whose table goes on (``view_change``). Then this copy continues; or it catches up with the messages
that it has missed; or it is replaced by a transfer of the whole table.

The parts of the lock service see the table, the lease, the time and the schedule through this object, and send
through it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum
from functools import partial
from typing import Any

from dlm.table import bodies, constants
from dlm.table.bodies import KEY
from dlm.table.checksum import DivergenceCheck
from dlm.table.copies.backlog import PORTION, Backlog
from dlm.table.copies.catch_up import CatchUpReceiver, CatchUpSender, MissedMessages, ReplayLog
from dlm.table.copies.former_holders import FormerHolders
from dlm.table.copies.keep_time import KeepTime
from dlm.table.copies.lease import Lease
from dlm.table.copies.outbox import Outbox
from dlm.table.copies.provisional import PROVISIONAL_ASIDE, Provisional
from dlm.table.copies.saved_table import SavedTable
from dlm.table.copies.schedule import ALWAYS, NEVER, NEXT_TURN, Schedule, Stage
from dlm.table.copies.state_transfer import Donor, Joiner
from dlm.table.copies.stored_facts import FACTS_ASIDE, STORE
from dlm.table.copies.surviving_state import (
    HeldMessage,
    Recovered,
    StateSummary,
    ViewDecision,
    all_publish,
    decide_view,
    primary_view,
    summaries_of,
)
from dlm.table.effects import Effects
from dlm.table.messages import BATCHABLE, COUNT, LOCK, Kind, Message, requested
from dlm.table.table import Table
from dlm.table.turn_budget import Start
from vsync.errors import Backpressure
from vsync.service import Host
from vsync.store.store import Store
from vsync.types.views import Entry, Member, RingId, View

NUMBERS_LIMIT = 1 << 31  #: the ring re-forms long before the 32 bits for fencing tokens in one view are used up


class State(Enum):
    """What this node is to the others. Only a node that is RUNNING decides about locks."""

    NO_QUORUM = "no quorum"
    CATCHING_UP = "catching up"
    JOINING = "joining"
    RUNNING = "running"


class Replica:
    """One node's copy of the table. Pure; time is handed in as ``now``."""

    def __init__(self, host: Host, lease: Lease, history: int, now: int = 0, store: Store | None = None) -> None:
        self.host = host
        self.store = store or Store(STORE, FACTS_ASIDE)  #: of the table's facts
        self.me = host.me.node
        self.lease = lease
        self.keep = KeepTime(host, lease)
        self.provisional = ProvisionalTable(host, lease)
        self.former_holders = FormerHolders(lease)
        self.now = now
        self._state = State.NO_QUORUM
        self.open = False  #: the state is RUNNING: messages may leave. It implies ``complete``
        self.frozen = True  #: this node has no primary view, or is behind the state of the one that it has
        #: A view or a forced release has come and is not applied yet, so the table may grant what that will take
        #: away. Only ``set_installing`` changes it.
        self.installing = False
        self.may_reply = False  #: open and not installing. An attribute, as each grant reads it
        self.complete = False  #: the table is a full copy, in which this node is a member: it may send operations
        #: Stopping members are about to take the quorum, so no client is told of a new lock (M15).
        self.paused = False
        self.primary: View | None = None  #: the last view in which the copy was up to date
        self.outbox = Outbox()
        self.backlog = Backlog()
        self.replay_log = ReplayLog()
        self.checker = DivergenceCheck(host)
        self.donor: Donor | None = None
        self.joiner: Joiner | None = None
        self.catch_up_sender: CatchUpSender | None = None
        self.catch_up_receiver: CatchUpReceiver | None = None
        self.in_background: Callable[[Iterator[int]], object] = sum  #: runs a job; by default at once
        #: Gets the names and modes of each request before it is sent, if a lock may be overdue (M24).
        self.before_request: Callable[[Sequence[tuple[bytes, int]]], None] = lambda asked: None
        self._history = history  #: events that the table remembers for people
        self._reforming = False
        self.table = Table(self.me)
        self.table.history.resize(history)
        self.schedule = schedule = Schedule(self)
        schedule.add(Stage.EVENT, self.backlog, "busy", lambda: NEXT_TURN, self._continue_backlog)
        schedule.add(Stage.TRANSFER, self, "donor", self._next_chunk, self._feed_joiners)
        schedule.add(Stage.TRANSFER, self, "catch_up_sender", run=lambda now: None if self.donor else self.feed())
        schedule.add(Stage.LAST, self, ALWAYS, run=self._review_keep_time, quiet=True)
        provisional = self.provisional
        schedule.add(
            Stage.LAST, provisional, "reform_at", lambda: provisional.reform_at, provisional.run, quiet=True
        )
        schedule.forbid_quiet(self, "catch_up_receiver")
        schedule.forbid_quiet(self, "paused")

    @property
    def state(self) -> State:
        """What this node is to the others. ``open``, ``frozen`` and ``may_reply`` follow from it."""
        return self._state

    @state.setter
    def state(self, state: State) -> None:
        self._state = state
        self.open = state is State.RUNNING
        self.frozen = state in (State.NO_QUORUM, State.CATCHING_UP)
        self.set_installing(self.installing)
        assert self.complete or not self.open, "a node that decides about locks needs the whole table"

    @property
    def has_table(self) -> bool:
        """True if this node has the whole table, and is not behind the other members."""
        return self.complete and self.catch_up_receiver is None

    def is_stored(self, position: int) -> bool:
        """True if a reply need not wait for the disks to have this position. In a view without a store none does.

        The result counts only while the node ``may_reply``.
        """
        return position <= self.table.facts.confirmed or self.store.view is None

    def set_installing(self, installing: bool) -> None:
        """Say whether an event that can end locks waits to be applied."""
        self.installing = installing
        self.may_reply = self.open and not installing

    def _continue_backlog(self, now: int) -> bool:
        self.lease.renew(self.host, now)
        self.backlog.run(self.backlog.portion)
        return self.backlog.busy

    def _review_keep_time(self, now: int) -> None:
        keep = self.keep
        if keep.longest > keep.least and now >= keep.review_at and self.may_reply:
            keep.review((1000 * lock.kept.keep_ms for lock in self.table.waits.kept if lock.kept), now)

    # -- messages of this node -------------------------------------------------------------------------------

    def send(self, kind: Kind, body: tuple[Any, ...], keys: Iterable[bytes] = ()) -> None:
        """Multicast an operation about these names, now or as soon as messages may leave.

        Without a full copy there is nothing to send: no table has anything of this node.
        """
        if self.complete and not (self.provisional.state and self.provisional.holds_back(kind, body)):
            if (self.table.waits.parked or self.table.deferred) and (asked := requested(kind, body)):
                self.before_request(asked)
            self.outbox.add(kind, body, keys)
            if self.open and not (kind in BATCHABLE and self.outbox.collects(kind)):
                # The other members do not see the grant of an unknown name, so they would not offer receipts.
                # Neither do they for a COUNT, whose reply always waits for them.
                table = self.table
                is_first_lock = kind is LOCK and table.if_up_to_date(body[KEY]) is None
                wants_receipts = table.spaces.options(body[KEY]).settles if is_first_lock else kind is COUNT
                self.outbox.flush(self.host, wants_receipts)

    def flush(self) -> None:
        """Submit what waits in the outbox."""
        if self.open:
            self.outbox.flush(self.host)

    # -- messages in the agreed order ------------------------------------------------------------------------

    def apply(self, origin: Member, message: Message, position: int, start: Start = sum) -> Effects | None:
        """Apply an operation; ``position`` is its place in the ring. ``None``: it does not count."""
        effects = self.table.apply(origin, message, start)
        if effects is None:
            return None
        self.replay_log.append((position, origin, message))
        if not self.table.applied % constants.MARK_EVERY:
            names = self.checker.applied(self.table)
            if names:
                self.send(Kind.LOOK, bodies.Look(names))
        if origin == self.host.me:
            self.outbox.applied(message.serial)
            if self.outbox.unsent and self.outbox.unsent == len(self.outbox):  # what they waited for has arrived
                self.flush()
        if self.table.last_fence > NUMBERS_LIMIT and not self._reforming:
            self._reforming = True
            self.host.reform("fence numbers of this view run out")
        return effects

    def postpone(self, origin: Member, message: Message, position: int) -> None:
        """Keep an operation until this copy is up to date, if it is catching up or joining."""
        if self.catch_up_receiver is not None:
            self.catch_up_receiver.log.append((position, origin, message))
        elif self.joiner is not None:
            self.joiner.log(position, origin, message)

    def diverges(self, origin: Member, message: Message) -> bool:
        """Take another member's checksum. True if this copy is not equal to the others."""
        return self.checker.deliver(origin, message, self.table if self.has_table else None)

    def on_token(self) -> bool:
        """A token was accepted. True if all members have more of the table than before."""
        self.lease.on_token(self.host, self.now)
        if self.outbox.unsent:
            self.flush()
        elif self.outbox.is_paced and self.open and not self.backlog.busy:
            self.outbox.is_paced = False
        if self.checker.unsent:
            self.checker.flush()
        if self.donor is not None or self.catch_up_sender is not None:
            self.feed(made=True)  # the token waits
        more = self.replay_log.trim(self.host.stable)
        deferred = self.table.deferred  # they write at their own position, which may be stable long since
        if self.table.history.written and (more or (deferred and deferred[-1].at[0] <= self.replay_log.stable)):
            self.table.history.forget_stable(self.replay_log.stable)
        return more

    def on_receipts(self, line: int) -> bool:
        """All members have the messages below this place in the ring. Returns the same as ``on_token``."""
        more = self.replay_log.advance(line)
        if more and self.table.history.written:
            self.table.history.forget_stable(self.replay_log.stable)
        return more

    # -- views -----------------------------------------------------------------------------------------------

    def continue_in(
        self, view: View, decision: ViewDecision, prefix: Sequence[HeldMessage], rest: Sequence[HeldMessage]
    ) -> Recovered:
        """This copy continues: carry it into a primary view, and send lagging members what they have missed if this
        node is their source. ``prefix`` and ``rest``: see ``primary_view``. The result is complete when the
        backlog has done its part.
        """
        log, said = self.replay_log, summaries_of(view)
        furthest = max(log.base, min((said[node][1].applied for node in decision.lagging), default=0))
        missed = log.since(furthest) if self.me == decision.source else []
        done = primary_view(self.table, view, decision.continuing, prefix, rest, self.backlog.start)
        self.backlog.then(partial(self._continued, done))
        if self.me == decision.source:
            self.backlog.then(partial(self._send_missed, view.id, furthest, missed, done))
        return done

    def _continued(self, done: Recovered) -> None:
        self.replay_log.begin(self.table.applied)
        for origin, message in done.applied:
            if origin == self.host.me:
                self.outbox.applied(message.serial)
        if (admitted := self.table.members[self.me].ring) != self.outbox.ring:
            self.outbox.begin(admitted)  # this node had said goodbye, and has to do so again

    def _send_missed(self, ring: RingId, since: int, missed: list[HeldMessage], done: Recovered) -> None:
        before, after = done.applied[: done.before], done.applied[done.before :]
        self.catch_up_sender = CatchUpSender(ring, since, missed + before, after)

    def resume(self) -> None:
        """Messages may leave again: first those that no member has applied."""
        self.state = State.RUNNING
        self.outbox.rewind()
        self.flush()
        for kind, body in self.provisional.take_held():
            self.send(kind, body)

    def fall_behind(self, view: View) -> None:
        """This copy is a prefix of the one that continues. The node behaves as if it were absent until it has the
        rest.
        """
        self.replay_log.stop()
        self.catch_up_receiver = CatchUpReceiver(view.id, self.table.applied)

    def start_over(self, ring: RingId, table: Table) -> None:
        """This copy cannot continue: another table takes its place, and this node gets a new membership."""
        self.lease.new_generation()
        self.provisional.take_held()  # they end with the membership, like the messages in the outbox
        self._replace(table)
        self.outbox.begin(ring)
        self.complete = False

    def _replace(self, table: Table) -> None:
        old, self.table = self.table, table
        self.in_background(old.dismantle())

    def join(self, view: View, full: bool) -> None:
        """The new copy is ``full``, as all members begin with an empty table; or the others send theirs."""
        self.table.history.resize(self._history)
        self.complete = full
        self.joiner = None if full else Joiner(view.id, self.me, self.now)
        if self.joiner is not None:
            self.joiner.table.context.publishes = all_publish(view)
        self.replay_log.begin(self.table.applied)

    def restore(self, view: View, saved: SavedTable) -> Iterator[int]:
        """A job, after ``join``: load a saved table, and carry it into the view without any of its memberships.

        The effects concern only those memberships, so nobody hears them. The table looks like a transferred one
        afterwards: in particular, no name is private to this node's previous process.
        """
        table = self.table
        yield from saved.load(table)
        jobs: list[Iterator[int]] = []
        primary_view(table, view, frozenset(), (), (), jobs.append)
        for job in jobs:
            yield from job
        while table.pending_up_to:
            yield PORTION - table.apply_some(PORTION)
        self.replay_log.begin(table.applied)

    def entered(self, view: View, decision: ViewDecision, summaries: dict[int, tuple[Entry, StateSummary]]) -> None:
        """The primary view is in force, and what it does to this copy has been done."""
        self._reforming = False
        if self.catch_up_receiver is None:
            self.primary = view
        self.checker.entered(view.id, summaries, decision.sources or summaries)

    def left(self) -> None:
        """There is no primary view."""
        self.checker.left()
        self.replay_log.stop()

    # -- state for members that lack some --------------------------------------------------------------------

    def feed(self, made: bool = False) -> None:
        """Send the next pieces to members that lack something; with ``made`` only those that exist already."""
        if self.frozen:
            return
        try:
            if self.catch_up_sender is not None:
                for piece in self.catch_up_sender.due():
                    self.host.submit(piece)
            if self.donor is not None:
                for chunk in self.donor.due(made):
                    self.host.submit(chunk)
        except Backpressure:
            pass  # the next token brings room

    def _next_chunk(self) -> int | None:
        """What lagging members have missed goes first."""
        assert self.donor is not None
        return self.donor.next_deadline() if not self.frozen and self.catch_up_sender is None else None

    def _feed_joiners(self, now: int) -> None:
        assert self.donor is not None
        self.donor.refill(now)
        self.feed()

    def on_missed(self, message: Message) -> MissedMessages | None:
        """Take a piece of what lagging members have missed. Return all of it when it is complete and this node
        needs it.

        Raise ``ValueError`` if it cannot be used.
        """
        if self.catch_up_sender is not None:
            self.catch_up_sender.on_piece(message)
            if self.catch_up_sender.done:
                self.catch_up_sender = None
            else:
                self.feed()
        elif self.catch_up_receiver is not None:
            return self.catch_up_receiver.on_piece(message)
        return None

    def on_chunk(self, message: Message) -> None:
        """Take a piece of the table that a member sends to those who join."""
        if self.donor is not None:
            self.donor.on_chunk(message)
            if self.donor.done:
                self.donor = None
        elif self.joiner is not None:
            self.joiner.on_chunk(message)

    def replay(self, units: int) -> tuple[int, bool]:
        """Read some of the table that has come, then apply some of what was ordered since. Returns the rest of the
        ``units``, and True when this copy is complete. Raises ``Damage``.
        """
        joiner = self.joiner
        if joiner is None or not joiner.busy or units <= 0:
            return units, False
        units, done = joiner.catch_up(units, self.now, self.replay_log)
        if done:
            self._replace(joiner.table)
            self.joiner, self.complete = None, True
            self.table.history.resize(self._history)
        return units, done

    def end_transfers(self) -> None:
        """There is another view, or no state: the transfers in progress are useless."""
        if self.donor is not None:
            self.donor.drop()
        if self.joiner is not None:
            self.in_background(self.joiner.table.dismantle())
        self.donor = self.joiner = self.catch_up_sender = self.catch_up_receiver = None


# -- provisional table -----------------------------------------------------------------------------------------
# Makes sure that a provisional table confirms nothing, and ends that state when its wait is over (M22).
#
# No clock decides when the table becomes final, because an absent member might then grant while the others still
# yield. A member whose wait is over only stops reporting the table as provisional, and forms a new ring. Grants
# begin in that view, and each later primary view has a member that knows of it.

_LOCKSPACE_CHANGES = frozenset({
    Kind.SPACE_CREATE, Kind.SPACE_SET, Kind.SPACE_SET_IN_VIEW, Kind.SPACE_RELEASE, Kind.SPACE_RELEASE_IN_VIEW,
})  # fmt: skip


class ProvisionalTable:
    """What one node knows and does while its last primary view is provisional."""

    def __init__(self, host: Host, lease: Lease) -> None:
        self._host = host
        self._lease = lease
        self.state: Provisional | None = None  #: ``None`` if the last primary view was an ordinary one
        self.reform_at = 0  #: when this node must form the ring that makes the table final; 0: it need not
        self._until = 0  #: the end of the empty table's wait
        self._held: list[tuple[Kind, tuple[Any, ...]]] = []

    def report(self, attempts: Sequence[View], now: int) -> dict[int, bytes]:
        """Return the aside of this node, as if it had also installed these pending views."""
        if not self._host.config.timing.keep:
            return {}  # an empty table then grants after one lease, which is too short to be of use
        state = self.state
        for view in attempts:
            if view.primary:
                state = _state_in(view, decide_view(view))
        is_over = self.state is not None and now >= self._until
        return {PROVISIONAL_ASIDE: b"" if state is None or is_over else state.encode()}

    def installed(self, view: View, decision: ViewDecision, wait_ends: int) -> None:
        """A regular view has come. The grace period of the empty table lasts at least until ``wait_ends``.

        A grant needs both a lease and the end of that period, so a lease that stops there rules it out.
        """
        if view.primary:
            wait_ends = NEVER if decision.facts.waits else wait_ends  # there is no table that could become final
            self.state, self._until = _state_in(view, decision), wait_ends
            self._lease.limit_to(None if self.state is None else wait_ends)
        self.reform_at = self._until if view.primary and self.state is not None and self._until != NEVER else 0

    def run(self, now: int) -> None:
        """Form a new ring if the wait is over. If one is being formed already, its view sets the time again."""
        if 0 < self.reform_at <= now:
            self.reform_at = 0
            self._host.reform("the wait of the empty lock table is over")

    def holds_back(self, kind: Kind, body: tuple[Any, ...]) -> bool:
        """Keep a message if it is a client's change of a lockspace, which an older table would undo."""
        if kind not in _LOCKSPACE_CHANGES or not bodies.read(bodies.SpaceChange, body).ticket:
            return False
        self._held.append((kind, body))
        return True

    def take_held(self) -> list[tuple[Kind, tuple[Any, ...]]]:
        """Return the messages that were held back, and forget them."""
        held, self._held = self._held, []
        return held


def _state_in(view: View, decision: ViewDecision) -> Provisional | None:
    return Provisional(view.id, decision.displaced) if decision.is_provisional else None
