"""The cases in which a program may lose a lock. Each quotes the sentence of docs/guarantees.md that allows it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from dlm.client.session.core.states import FORGOTTEN
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.channels import SimChannel
from tests.lab.locks.programs.incidents import Incidents

NOTICE_LEASES = 2  #: An incident explains the loss of an ordinary lock for this long.
PROMPT = 1 / 15  #: Of a lease. A program that needs longer to read a frame counts as stalled during a stop.
LIMIT_ERROR = 0.04  #: Of a hold limit: two clocks drift, and the wait for the grant may use up a little.
RESUME_FRAMES = 6  #: A slow program reads about this many frames in turn before it has resumed a lock.


class Loss:
    """A handle that has stopped being valid without a release. Each method tests for one cause."""

    def __init__(self, belief: Belief, reason: str, incidents: Incidents) -> None:
        self._belief, self._reason, self._incidents = belief, reason, incidents
        self._program = program = belief.program
        self._held = held = belief.held
        self._lease = program.world.cluster.options.timing.lease
        self._names = {(session, held._serial) for session in program.sessions}
        self.granted = min(incidents.granted.get(name, belief.since) for name in self._names)
        self._node: int = held._session.channel.welcome["node"]["id"]
        self._is_keepable = belief.may_be_kept() and self._names.isdisjoint(incidents.not_keepable)
        self._is_kept = belief.is_kept() or (belief.asked_to_keep and self._is_keepable)

    def _is_recent(self, time: int, span: int = 0) -> bool:
        span = span or NOTICE_LEASES * self._lease
        return self._incidents.now - time <= span + RESUME_FRAMES * self._program.longest_lag

    def _node_was_healthy(self) -> bool:
        """The node has belonged to a healthy majority for so long that the program has seen its lease."""
        since = self._incidents.healthy_since(self._node)
        return since is not None and not self._is_recent(since, self._lease // 2)

    def _has_met_only_graceful_stops(self) -> bool:
        """Nothing has failed since the grant, so any stop should have had this lock kept in time (M15)."""
        trouble = max(self._incidents.unrecovered, self._incidents.hindered(self._program))
        is_prompt = self._program.longest_lag <= PROMPT * self._lease
        return self._is_keepable and is_prompt and trouble < self.granted - self._lease

    def was_closed(self) -> bool:
        """The program has ended the handle itself."""
        if self._reason == "space_closed":
            return self._held.space in self._program.closed_spaces
        return self._program.client._connection.closed

    def limit_is_over(self) -> bool:
        """The hold limit has passed since the grant. The library's question about the rest may count twice."""
        belief = self._belief
        held_for = self._incidents.now - self.granted + (1 + LIMIT_ERROR) * (belief.since - self.granted)
        is_due = self._program.clock() >= self._held._hold_until()  # which a confirmed renewal has moved
        return self._reason == "max_hold" and is_due and 0 < (1 - LIMIT_ERROR) * belief.limit <= held_for

    def was_taken(self) -> bool:
        """A break or a forced release was aimed at this lock."""
        return self._held.space in self._incidents.forced or not self._names.isdisjoint(self._incidents.broken)

    def was_given_up(self) -> bool:
        """The program has not noticed the lock's return, and has requested the name again or has forgotten it."""
        was_suspended = bool(self._belief.revived_at) or self._belief.may_have_seen_suspension
        return (was_suspended and self._belief.is_given_up and self._reason != "lease") or self.was_forgotten()

    def was_forgotten(self) -> bool:
        """The program has last seen a stored handle invalid, and has not looked in time after its return."""
        return self._reason == FORGOTTEN and self._belief.looks.may_be_forgotten(self._incidents.now)

    def awaits_confirmation(self) -> bool:
        """The node holds back the lease of a slow program, from which another lock was taken."""
        incidents, program = self._incidents, self._program
        has_lost_another = incidents.forced or any(session in program.sessions for session, _ in incidents.broken)
        is_slow = program.longest_lag or self._is_recent(incidents.stalled[program])
        return self._reason == "lease" and bool(has_lost_another and is_slow)

    def table_was_lost(self) -> bool:
        """The cluster has begun an empty table since the grant."""
        return self._incidents.table_lost >= self.granted

    def table_was_damaged(self) -> bool:
        """A fault has changed the checksum of a table."""
        return self._incidents.table_damaged and not self._is_kept

    def clock_fell_behind(self) -> bool:
        """The program has a slower clock than its daemon, and the difference has become visible."""
        channels = self._held._session.channel, self._program.channel
        return any(isinstance(channel, SimChannel) and channel.clock_fell_behind for channel in channels)

    def node_has_failed(self) -> bool:
        """The node has failed since the grant. One that is cut off still grants for the rest of its lease."""
        since = max(self.granted - self._lease, self._belief.revived_at)
        has_failed = self._incidents.node_failed[self._node] >= since
        return not self._is_kept and has_failed and not self._has_met_only_graceful_stops()

    def ring_was_disturbed(self) -> bool:
        """The lease ran out during a fault. A remote client also leaves a node that gives it no lease."""
        is_lapse = self._reason == "lease" or self._program.node is None
        was_affected = self._is_recent(self._incidents.ring_disturbed) and not self._node_was_healthy()
        return not self._is_kept and is_lapse and was_affected and not self._has_met_only_graceful_stops()

    def remote_was_silent(self) -> bool:
        """A remote program could not renew its lease."""
        is_remote = self._program.node is None
        return not self._is_kept and is_remote and self._is_recent(self._incidents.hindered(self._program))

    def _has_met_a_stop(self) -> bool:
        since = max(self.granted, self._belief.revived_at)
        return not self._is_kept and self._incidents.node_stopping[self._node] >= since

    def could_not_be_kept(self) -> bool:
        """The node has stopped, and this is not a lock that can be kept."""
        return self._has_met_a_stop() and not self._is_keepable

    def stop_was_disturbed(self) -> bool:
        """The node has stopped while the program or the ring could not keep the lock."""
        incidents = self._incidents
        hindered = max(incidents.hindered(self._program), incidents.ring_disturbed)
        return self._has_met_a_stop() and self._is_recent(hindered) and not self._has_met_only_graceful_stops()

    def keep_time_is_over(self) -> bool:
        """The keep time has run out, and the program has not had enough time to resume the lock."""
        incidents, program = self._incidents, self._program
        has_run_out = self._belief.is_kept() and program.clock() >= self._belief.kept_until
        hindered = max(incidents.hindered(program), incidents.unserved[program])
        # A stall is short in relation to the cluster's keep time, which a shorter hold limit replaces (H4).
        is_short_stall = incidents.is_short_stall and not 0 < self._belief.limit < program.world.longest_keep
        had_no_time = self._is_recent(hindered, program.time_to_resume()) and not is_short_stall
        return has_run_out and had_no_time and not incidents.is_short_stop


@dataclass(frozen=True, slots=True)
class Excuse:
    """One allowed cause of a loss."""

    name: str
    applies: Callable[[Loss], bool]
    row: str  #: how its row in the tables of the guarantees begins
    sentence: str  #: what that row says about the lock


CLOSED = Excuse("closed", Loss.was_closed, "The program closes the client or the lockspace", "It becomes invalid")
EXPIRED = Excuse("hold limit", Loss.limit_is_over, "The hold limit expires", "It is lost")
EXCUSES = (
    CLOSED,
    EXPIRED,
    Excuse("taken", Loss.was_taken, "The lock is broken or purged", "It is lost"),
    Excuse(
        "table lost",
        Loss.table_was_lost,
        "No member of a new primary view has the current lock table",
        "It is lost",
    ),
    Excuse(
        "given up",
        Loss.was_given_up,
        "The lock returns after the program last saw it invalid",
        "It is lost if the program gives it up or ignores it for 90 s",
    ),
    Excuse(
        "keep time over",
        Loss.keep_time_is_over,
        "The program reaches no node that grants locks within the keep time",
        "A kept lock is suspended",
    ),
    Excuse(
        "node failed",
        Loss.node_has_failed,
        "The node crashes, the cluster continues without it, or a second view change interrupts it",
        "An ordinary lock is suspended",
    ),
    Excuse(
        "not keepable",
        Loss.could_not_be_kept,
        "A daemon stops gracefully, and the lock cannot be kept",
        "It is lost",
    ),
    Excuse(
        "stop disturbed",
        Loss.stop_was_disturbed,
        "One daemon restarts gracefully",
        "An ordinary lock can be lost if its program stalls, or a node or link fails, during the stop",
    ),
    Excuse(
        "remote program silent",
        Loss.remote_was_silent,
        "A remote program is paused or loses its connection",
        "An ordinary lock can be lost",
    ),
    Excuse(
        "no lease",
        Loss.ring_was_disturbed,
        "A failure prevents a node outside a healthy majority from renewing its lease",
        "An ordinary lock is suspended, and that of a remote program can be lost",
    ),
    Excuse(
        "loss not confirmed",
        Loss.awaits_confirmation,
        "The lock is broken or purged",
        "The program's other locks can be suspended until it has confirmed the loss",
    ),
    Excuse("clock fell behind", Loss.clock_fell_behind, "A local program has its own clock", "It is lost"),
    Excuse(
        "table damaged",
        Loss.table_was_damaged,
        "The node's lock table differs from that of the other members",
        "An ordinary lock is lost",
    ),
)
