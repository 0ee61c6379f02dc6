"""The parts of one node's lock service, and what an event of the lock table or of the membership means for them.

``DlmService`` hands in what comes from the ring and from clients. ``replica`` applies it and returns what the table
has decided; ``outcomes`` gives each decision to the part that it concerns.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from dlm.modes import NL
from dlm.node.failures.fence_agent_config import agents_of
from dlm.node.failures.node_fencing import Fencing
from dlm.node.failures.recovery import FailureRecovery
from dlm.node.inspection.master_answers import Answers
from dlm.node.inspection.questions import Questions
from dlm.node.inspection.recording import Recorders
from dlm.node.inspection.waiters import Waiters
from dlm.node.jobs import PacedJobs
from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.handles import Sessions
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.lock_shares import LockShares
from dlm.node.locks.operations import Operations
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.locks.private_names import PrivateNames
from dlm.node.locks.purges import Purges
from dlm.node.locks.replies import Replies
from dlm.node.locks.taken_locks import TakenLocks
from dlm.node.lockspaces.access import LockspaceAccess
from dlm.node.lockspaces.default_answer import DefaultAnswer
from dlm.node.notices import notices
from dlm.node.operators.breaks import Breaks
from dlm.node.operators.drain import Drain
from dlm.node.restarts.graceful_stop import GracefulStop
from dlm.node.restarts.stalled_holders import StalledHolders
from dlm.replication.backlog import Delivered, Installed
from dlm.replication.catch_up import MissedMessages
from dlm.replication.forecast import Forecast
from dlm.replication.former_holders import cause_of
from dlm.replication.lease import Lease
from dlm.replication.replica import Replica, State
from dlm.replication.state_transfer import Donor
from dlm.replication.surviving_state import (
    HeldMessage,
    Recovered,
    ViewDecision,
    decide_view,
    empty_view,
    summaries_of,
)
from dlm.table import bodies, budget
from dlm.table.effects import (
    Effects,
    Expired,
    FailureResolved,
    FailureStarted,
    LockspaceEnded,
    LockspaceEvent,
    PurgeOrphans,
    ReviewName,
    SendContents,
)
from dlm.table.grants.lock import Effect
from dlm.table.lockspace_options import Configured
from dlm.table.messages import Kind, Message, is_forced_release, keys_of, prefix_of, released_space
from dlm.table.snapshot import Damage
from dlm.table.table import Table
from vsync.service import Host
from vsync.types import NO_RING, ClusterConfig, Member, View

__all__ = ["LockNode"]

TRANSFERS = 3  #: that may come damaged in a row; then the next view must bring a better one
_REQUESTS = frozenset({Kind.LOCK, Kind.LOCK_ALL})
#: These concern any number of names.
_LONG = frozenset({Kind.GOODBYE, Kind.SPACE_RELEASE, Kind.SPACE_RELEASE_IN_VIEW, Kind.SPACE_ANSWER})
_EFFECTS_AT_ONCE = 64
_BREAKS = frozenset({Kind.BREAK, Kind.BROKEN})
_BESIDE_TABLE = _BREAKS | {
    Kind.CHUNK, Kind.CATCH_UP, Kind.CHECK, Kind.VOTE, Kind.QUESTION, Kind.ANSWER, Kind.NO_HOLDERS,
}  # fmt: skip


class LockNode:
    """One node's lock service, without its way to the ring and to clients."""

    # Python is slower to access the attributes of an object that has more than 30, unless they are slots.
    __slots__ = (
        "_damaged", "_had_lease", "_left", "_noticed", "_retried", "after_view", "agents", "ahead", "breaks",
        "cached", "config", "configured", "default_answer", "drain", "fencing", "graceful_stop", "host", "jobs",
        "kept", "last_view", "lease_ends", "leaving_now", "lock_shares", "lockspaces", "losses", "operations",
        "overtaken", "parked", "private", "purges", "questions", "recorders", "recovery", "replica", "replies",
        "sessions", "stalled", "taken", "waiters",
    )  # fmt: skip

    def __init__(self, config: ClusterConfig) -> None:
        self.config = config
        self.configured = Configured(config)
        self.agents = agents_of(config)
        self.leaving_now = False  #: no new locks, and soon a goodbye
        self.lease_ends: dict[int, int] = {}  #: by session: its lease is not extended beyond this time
        self.ahead: dict[int, int] = {}  #: by session with a lease of its own: the generations that it is ahead
        self._noticed: dict[str, str] = {}  #: what the log has been told to correct
        self.last_view: View | None = None  #: the last regular view
        #: Views and forced releases that have come, and that the table has not reached. While there are any,
        #: ``replica.installing`` is true, so that no client hears of a grant that they will take away.
        self.overtaken = 0
        self.after_view: Forecast | None = None  #: while the table is in the middle of a view
        self._damaged = 0  #: transfers in a row
        self._left = budget.TURN_BUDGET  #: of what may be done in this turn
        self._retried = 0  #: when deferred replies were last looked at ..
        self._had_lease = False  #: .. and whether there was a lease then

    def attach(self, host: Host, now: int) -> None:
        """Called once, before anything else."""
        lease = Lease(host.config.timing.lease, host.config.former_lease, now)
        self.host = host
        self.replica = Replica(host, lease, self.config.history, now)
        self.jobs = PacedJobs(self.replica.outbox)  #: all long work in the background: closings, purges, drains
        self.sessions = Sessions()
        self.lock_shares = LockShares(self.sessions, host.config.uid)
        self.replies = Replies(self.replica, self.sessions, self.ahead)
        self.losses = self.replies.losses
        self.private = PrivateNames(self.replica, self.replies)
        self.operations = Operations(self.replica, self.sessions, self.replies, self.private, self.jobs)
        self.cached = CachedLocks(self.replica, self.sessions, self.replies, self.private, self.operations)
        self.taken = TakenLocks(
            self.replica, self.sessions, self.operations, self.cached, self.lease_ends, self.ahead, self.losses
        )
        self.replies.before_grant = self.taken.before_grant
        self.kept = KeptLocks(self.replica, self.sessions, self.operations, self.taken, self.cached.uses)
        self.graceful_stop = GracefulStop(self.replica, self.sessions, self.replies)
        self.parked = ParkedLocks(self.replica)
        self.default_answer = DefaultAnswer(self.replica, self.configured)
        self.lockspaces = LockspaceAccess(
            self.replica, self.sessions, self.replies, self.operations, self.cached, self.taken, self.jobs,
            self.configured,
        )  # fmt: skip
        self.stalled = StalledHolders(self.replica, self.sessions, self.kept, self.taken, self.lockspaces)
        self.purges = Purges(self.replica, self.sessions, self.operations, self.cached, self.taken, self.jobs)
        self.replica.in_background = self._free_table
        self.recovery = FailureRecovery(self.replica)
        self.fencing = Fencing(self.replica, self.agents)
        self.recorders = Recorders(self.replica, self.sessions)
        self.waiters = Waiters(self.replica, self.private)
        answers = Answers(self.replica, self.cached)
        self.questions = Questions(self.replica, self.lockspaces, answers)
        self.breaks = Breaks(
            self.replica, self.sessions, self.operations, self.cached, self.taken, self.questions.send
        )
        self.drain = Drain(self.replica, self.sessions, self.replies, self.operations, self.cached, self.jobs)

    @property
    def table(self) -> Table:
        """The lock table as of the last event."""
        return self.replica.table

    # -- messages in the agreed order ------------------------------------------------------------------------

    def ordered(self, origin: Member, message: Message, position: int) -> None:
        """A message that counts now; ``position`` is its place in the ring."""
        replica = self.replica
        if message.kind in _BESIDE_TABLE:
            self._beside_table(origin, message)
        elif replica.catch_up_receiver is not None or replica.joiner is not None:
            replica.postpone(origin, message, position)
        elif replica.complete:
            self._apply(origin, message, position)

    def _beside_table(self, origin: Member, message: Message) -> None:
        """A message that does not change the table itself."""
        replica = self.replica
        if message.kind == Kind.CHUNK:
            replica.on_chunk(message)
        elif message.kind == Kind.CATCH_UP:
            self._on_missed(message)
        elif message.kind in (Kind.CHECK, Kind.VOTE):
            if replica.diverges(origin, message):
                self._drop_copy("diverged")
                self.host.reform("this node's lock table has diverged from the others'")
        elif message.kind in _BREAKS:
            self.breaks.deliver(origin, message)
        elif message.kind == Kind.NO_HOLDERS:
            replica.former_holders.no_holders(origin.node, bodies.read(bodies.Cause, message.body))
            self._retry_released(replica.now)
        else:
            self.questions.deliver(origin, message)

    def _apply(self, origin: Member, message: Message, position: int) -> None:
        if self.cached.names and message.kind in _REQUESTS and origin != self.host.me:
            for key in keys_of(message):
                self.cached.make_way(key, NL)  # while the name is still private, this takes no message
        if self.recorders.open:
            self.recorders.message(origin, message)
        if message.kind in _LONG:
            self._apply_long(origin, message, position)
            return
        effects = self.replica.apply(origin, message, position)
        if effects is None:
            return
        if self.replica.table.deferred:
            self.tidy()
        if self.recorders.open:
            self.recorders.mark(self.table)
        if effects:
            self.outcomes(effects)
        if origin == self.host.me:
            for key in keys_of(message):
                self.private.note_use(key)
        elif self.private.unused.since and message.kind in _REQUESTS:
            for key in keys_of(message):
                self.private.unused.asked_elsewhere(key)

    def _apply_long(self, origin: Member, message: Message, position: int) -> None:
        """Apply a message that may take several turns (``dlm.replication.backlog``)."""
        backlog, goodbye = self.replica.backlog, message.kind == Kind.GOODBYE
        jobs: list[Iterator[int]] = []
        forced = is_forced_release(message)
        effects = self.replica.apply(origin, message, position, jobs.append if forced else backlog.start)
        if effects is None:
            return
        if goodbye:
            self.losses.said_goodbye(origin.node, message.body)
            jobs.append(self._many_outcomes(effects))
        elif not forced:
            backlog.then(partial(self.outcomes, effects))
        else:
            self.outcomes(effects)  # first, so that holders hear of their loss in this turn
            confirmed = partial(self._no_holders, cause_of(origin, message))
            self.taken.after_confirmations(prefix_of(released_space(message)), confirmed)
        backlog.then(self.tidy)
        if self.recorders.open:
            backlog.then(partial(self.recorders.mark, self.table))
        for job in jobs:
            backlog.start(job)

    def _no_holders(self, cause: bodies.Cause) -> None:
        """Tell all members that they need not wait for leases (``dlm.replication.former_holders``).

        A node that leaves has ended its handles, so it does not know in which lockspaces its holders had locks.
        """
        if self.last_view is not None and not self.leaving_now:
            self.questions.send(Kind.NO_HOLDERS, cause)

    def _many_outcomes(self, effects: Effects) -> Iterator[int]:
        """A job: ``outcomes``. It empties the list, as even to free that takes long."""
        effects.reverse()
        while effects:
            some = [effects.pop()]
            while effects and len(some) < _EFFECTS_AT_ONCE and not isinstance(some[-1], LockspaceEnded):
                some.append(effects.pop())  # the end of a lockspace starts a job, which later effects must follow
            self.outcomes(some)
            yield len(some) * budget.ITEM_COST

    def outcomes(self, effects: Effects) -> None:
        """What the table has decided, in its order."""
        me = self.replica.me
        for effect in effects:
            if type(effect) is Effect:
                if effect.key[0] == me:
                    self.replies.outcome(effect)
            elif isinstance(effect, SendContents):
                body = bodies.Publish(effect.key, effect.epoch, effect.contents)
                self.replica.send(Kind.PUBLISH, body, (effect.key,))
            elif isinstance(effect, PurgeOrphans):
                if effect.node == me:
                    self.purges.start(effect.pid)
            elif isinstance(effect, ReviewName):
                self.private.look(effect)
            elif isinstance(effect, Expired):
                self.losses.expired(effect)
            elif isinstance(effect, LockspaceEvent):
                self.lockspaces.outcome(effect)
            elif isinstance(effect, FailureStarted | FailureResolved):
                if isinstance(effect, FailureStarted):
                    self.cached.failure_started()
                if self.recovery.outcome(effect) and not self.replica.installing:  # a view retries all
                    self.replies.retry(self.replies.deferred.failed)
        if self.replies.callbacks.waiting:
            self.replies.send_callbacks()

    def _free_table(self, job: Iterator[int]) -> None:
        """Start the job that frees a table. It waits for the recorders' copies, so it shares their time."""
        (self.recorders.chores.add if self.recorders.chores else self.jobs.start)(job)

    def tidy(self) -> None:
        """Do some of what an event has left to be done."""
        if self.table.pending_up_to and self._left > 0:
            self._left = self.table.apply_some(self._left)

    # -- a primary view --------------------------------------------------------------------------------------

    def enter_primary(self, installed: Installed) -> None:
        """The state of some members goes on: this node's, or one that it has to catch up with, or get."""
        replica, me, view = self.replica, self.replica.me, installed.view
        decision = decide_view(view)
        if me in decision.full:
            self._carry(view, decision, *installed.recovered(replica.table.ring))
        elif me in decision.lagging:
            self._freeze(State.CATCHING_UP)
            replica.fall_behind(view)
        else:
            self._begin_anew(view, decision.full)
        self.resume_lease()
        replica.backlog.then(partial(self._entered, view, decision))

    def _entered(self, view: View, decision: ViewDecision) -> None:
        """All that the primary view does to the table and the handles is done."""
        replica, me, said = self.replica, self.replica.me, summaries_of(view)
        replica.entered(view, decision, said)
        leads = me == min(decision.full or said)
        self.lockspaces.entered(view)
        self.default_answer.entered(view)
        self.recovery.entered(leads)
        self.fencing.entered(decision, {node: summary.agents for node, (_, summary) in said.items()})
        if leads and decision.full and said.keys() - decision.full and not replica.former_holders.waits:
            self._no_holders(bodies.Cause(0, *view.id, 0))
        if said.keys() - decision.continuing and leads and decision.full:
            replica.donor = Donor(view.id, replica.table, replica.now)
        if replica.complete and replica.state is State.JOINING:
            self._run()
        self.replies_are_due()
        replica.feed()
        going_on, behind = sorted(decision.continuing), sorted(decision.lagging)
        self.host.event("dlm.view", ring=str(view.id), going_on=going_on, behind=behind, state=replica.state.value)

    def _carry(
        self, view: View, decision: ViewDecision, prefix: Sequence[HeldMessage], rest: Sequence[HeldMessage]
    ) -> None:
        """Take the table into the view, and do what it has decided there."""
        replica = self.replica
        self.recorders.view(view, decision.continuing, prefix, rest)
        done = replica.continue_in(view, decision, prefix, rest)
        replica.backlog.start(self._resume(done))

    def _resume(self, done: Recovered) -> Iterator[int]:
        self.tidy()
        self.replica.resume()
        yield from self._many_outcomes(done.effects)
        for origin, message in done.applied:
            for key in keys_of(message) if origin == self.host.me else ():
                self.private.note_use(key)

    def _begin_anew(self, view: View, full: frozenset[int]) -> None:
        """The state of others goes on, or none: a new membership, with their table or an empty one."""
        self.recorders.over("the node has begun a new life")
        table = Table(self.replica.me) if full else empty_view(self.replica.me, view)
        table.now = self.replica.now
        self._end_membership("evicted", view, table)
        self.replica.state = State.JOINING
        self.replica.join(view, full=not full)

    def _end_membership(self, reason: str, view: View | None, table: Table) -> None:
        """What was held is lost, what waits will be asked for again."""
        self.replica.begin_anew(view.id if view is not None else NO_RING, table)
        self.replies.drop_all()
        self.cached.gone()
        self.recovery.begin_anew()
        self.fencing.begin_anew()
        self.private.clear()
        self.lockspaces.begin_anew()
        self.operations.begin_anew(reason)

    def _run(self) -> None:
        """This node is a member, and its table is complete: send the requests that wait."""
        self.replica.state = State.RUNNING
        self.lockspaces.ask_again()
        self.replica.backlog.start(self.operations.ask_again())
        self.log_notices()

    # -- catching up, and getting the table ------------------------------------------------------------------

    def _on_missed(self, message: Message) -> None:
        """A piece of what members that are behind have missed."""
        try:
            missed = self.replica.on_missed(message)
        except ValueError as damage:
            self._again(str(damage))
            return
        if missed is not None:
            self._catch_up(missed)

    def _catch_up(self, missed: MissedMessages) -> None:
        """Apply all that was missed, then the view, then what was ordered since."""
        replica, catcher, view = self.replica, self.replica.catch_up_receiver, self.last_view
        assert catcher is not None
        assert view is not None
        replica.catch_up_receiver, replica.primary = None, view
        replica.set_installing(True)
        since = [Delivered(origin, message, position) for position, origin, message in catcher.log]
        forecast = Forecast.of(replica)
        forecast.carry(view, missed[0] + missed[1])
        self.after_view = forecast.after(since)
        self._carry(view, decide_view(view), *missed)
        replica.backlog.start(self._apply_all(since))
        replica.backlog.then(self._caught_up)

    def _apply_all(self, messages: Sequence[Delivered]) -> Iterator[int]:
        for each in messages:
            self.ordered(*each)
            yield budget.ITEM_COST

    def _caught_up(self) -> None:
        self.after_view = None
        self.resume_lease()
        self.replies_are_due()
        self.replica.feed()
        self.host.event("dlm.caught_up", applied=self.table.applied, names=len(self.table.names))

    def replay(self) -> None:
        """Read some of the table that has come; with all of it this node is running."""
        try:
            self._left, done = self.replica.replay(self._left)
        except Damage as damage:
            self._again(str(damage))
            return
        if done:
            self._damaged = 0
            self._run()
            self.host.event("dlm.caught_up", applied=self.table.applied, names=len(self.table.names))

    def _again(self, damage: str) -> None:
        """The table has come damaged: another view brings another transfer."""
        self._damaged += 1
        self._drop_copy("evicted")
        self.host.event("dlm.transfer_damaged", damage=damage, times=self._damaged)
        if self._damaged <= TRANSFERS:
            self.host.reform("the lock table has come damaged")

    def _drop_copy(self, reason: str) -> None:
        """This node's table is worth nothing: it has no state and no membership until a view brings both."""
        self.replica.lease.running = False
        self.recorders.over(reason)
        self.replica.end_transfers()
        self.replica.checker.left()
        self._end_membership(reason, None, Table(self.replica.me))
        self.replica.state = State.JOINING

    # -- no primary view -------------------------------------------------------------------------------------

    def enter_frozen(self, installed: Installed) -> None:
        """Not primary: what was recovered of the old ring's messages counts, nothing else; no client gets a
        reply."""
        replica = self.replica
        self._freeze(State.NO_QUORUM)
        self.jobs.start(self.cached.of_lockspace(mode=NL))  # a request must hear of it
        replica.left()
        self.recovery.left()
        prefix, _ = installed.recovered(replica.table.ring)
        replica.backlog.start(self._apply_all([Delivered(origin, message, 0) for origin, message in prefix]))
        replica.backlog.then(self._frozen)

    def _frozen(self) -> None:
        self.replica.set_installing(bool(self.overtaken))

    def _freeze(self, state: State) -> None:
        frozen, self.replica.state = self.replica.frozen, state
        if not frozen:
            self.fencing.frozen()
            self.replica.backlog.start(self.operations.freeze())

    # -- deferred replies ------------------------------------------------------------------------------------

    def resume_lease(self) -> None:
        """Let the lease run again, unless something that has come since may end this node's locks."""
        replica = self.replica
        member = replica.catch_up_receiver is None and (replica.complete or replica.joiner is not None)
        if member and not (self.overtaken or self.leaving_now or replica.lease.running):
            replica.lease.admitted(self.host, True, replica.now)

    def replies_are_due(self) -> None:
        """A view is installed, and what it does to locks is known: look at all deferred replies."""
        if self.overtaken:
            assert self.replica.installing
            return
        if self.replica.open:
            self.replies.tell_suspended(False)
        self.lockspaces.end_given_up()
        self.replica.set_installing(False)
        self._had_lease = False
        self.replies.retry_all()
        self.lockspaces.tell_deferred()

    def retry(self, now: int) -> None:
        """Give the replies that time, or a new lease, has made possible. Costs nothing if none is deferred."""
        replica, lease = self.replica, self.replica.lease
        had_lease, self._had_lease = self._had_lease, now < lease.deadline
        self._retried = now
        if replica.former_holders.waits:
            self._retry_released(now)
        failures = replica.table.failures
        if failures.recently_lost and now >= lease.grace_until:
            failures.forget_lost()
        if failures.to_free:
            failures.to_free.pop()
        if failures.all:
            self.recovery.run(now)
        self.fencing.run()
        if not self.replies.deferred.soon or not replica.may_reply:
            return
        if self._had_lease and (now >= lease.grace_until or not had_lease):
            self.replies.retry(self.replies.deferred.soon)
        elif now >= lease.grace_until:
            self.host.hurry()  # they all wait for a lease

    def _retry_released(self, now: int) -> None:
        """Grants that wait for former holders may be very many, so they are looked at only when a wait ends."""
        if self.replica.former_holders.run(self.host.stable, now):
            self.replies.retry(self.replies.deferred.released)

    @property
    def waits_for_grace_period(self) -> bool:
        """True if there is something to be told when the grace period ends."""
        replica = self.replica
        if not replica.may_reply or self._retried >= replica.lease.grace_until:
            return False
        return bool(self.replies.deferred.soon or replica.table.failures)

    def log_notices(self) -> None:
        """Write to the log what an operator should correct, unless it has that already."""
        found = notices(self)
        for event, text in found.items():
            if text != self._noticed.get(event):
                self.host.event(event, what=text)
        self._noticed = found
