"""The first part of a graceful stop: clients have their locks kept, and remote clients move to other nodes.

The node waits until every client is ready or gone. It gives up when the clients have been silent for one lease, so
a stalled client cannot delay the stop for long. A client that has begun to have its locks kept is known to be
alive, so it may pause for the keep time. Only time in which the node waits for the clients counts as silence: not a
view change, a slow ring, a long queue, or a stall of this node. Messages that are delivered promptly delay no
client, so a program that keeps converting its locks does not prolong the stop.

Without a quorum the node waits for one lease at most. No lock can be kept then, and those that are kept already are
using up their keep time. If the other members have stopped, the quorum may return only after this node's restart.

Remote clients move a few at a time. Each one opens its next session before it closes this one, so it has a lease
while it waits for its turn, and the other nodes are not flooded with TLS handshakes. A move to a busy node can
take longer than a lease, and giving up would cause that flood. So while clients wait for their turn, the node also
tolerates silence for the keep time.
"""

from __future__ import annotations

from collections.abc import Iterable

from dlm.node.jobs import WINDOW
from dlm.node.locks.handles import Sessions
from dlm.node.locks.replies import Replies
from dlm.table.copies.table_copy import Replica, State

MOVING_TOGETHER = 8  #: How many remote clients look for another node simultaneously.
#: As a share of the lease. A running node has inputs more often, so a longer gap is a stall of the node itself.
LONGEST_GAP = 1 / 2
#: As a share of the lease. The ring is slow if it has delivered none of this node's pending messages for so long.
SLOW_RING = 1 / 8


class GracefulStop:
    """The sessions for which a stopping node waits. Times are in µs."""

    def __init__(self, replica: Replica, sessions: Sessions, replies: Replies) -> None:
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self.moving_together = MOVING_TOGETHER  #: The simulator draws other values.
        self._silence = 0  #: For how long the clients could have made progress, and have not.
        self._counted_until = 0
        self._delivered = 0  #: How many of this node's messages had been applied by then.
        self._waits_since: int | None = None  #: For the ring; ``None`` if nothing is in flight.
        self._had_quorum = False  #: When the stop began.
        self._quorum_lost_at: int | None = None  #: ``None`` while the node has a quorum.
        self._unready: set[int] = set()
        self._keeping: set[int] = set()  #: Those of the unready sessions that are having their locks kept.
        self._queued: dict[int, int] = {}  #: By session, the request that waits for its turn to move.
        self._moving: set[int] = set()

    def begin(self) -> None:
        """The node has been asked to stop."""
        self._had_quorum = self._replica.state is not State.NO_QUORUM
        self._note_progress()

    def wait_for(self, sessions: Iterable[int]) -> None:
        """Wait for those of these sessions that have locks."""
        self._unready = {session for session in sessions if self._sessions[session].handles}

    def heard_from(self, session: int) -> None:
        """A client has asked for a lock to be kept. That is progress even if the request is refused."""
        if session in self._unready:
            self._keeping.add(session)
            self._note_progress()

    def queue_move(self, session: int, rid: int) -> None:
        """A client has had its locks kept. Reply when it is its turn to move to another node."""
        if self._replica.paused:
            self._refuse_move(session, rid)
        elif session in self._unready and session not in self._queued and session not in self._moving:
            self._queued[session] = rid
            self._keeping.discard(session)
            self._note_progress()
            self.run()
        else:
            self._replica.host.reply(session, rid, {})

    def refuse_moves(self) -> None:
        """The quorum is about to end, so no other node would serve the clients that wait for their turn."""
        queued, self._queued = self._queued, {}
        for session, rid in queued.items():
            self._refuse_move(session, rid)

    def _refuse_move(self, session: int, rid: int) -> None:
        self._replica.host.refuse(session, rid, "no_quorum", "the cluster is about to lose its quorum")

    def ready(self, session: int) -> None:
        """A client needs nothing more from this node. After its turn, this means that it found no other node."""
        self._finish(session, is_progress=session not in self._moving)

    def close(self, session: int) -> None:
        """A client has gone."""
        self._finish(session, is_progress=True)

    def _finish(self, session: int, *, is_progress: bool) -> None:
        if session not in self._unready:
            return
        if is_progress:
            self._note_progress()
        self._unready.remove(session)
        self._keeping.discard(session)
        self._moving.discard(session)
        if rid := self._queued.pop(session, 0):
            self._replica.host.reply(session, rid, {})
        self.run()

    def run(self) -> None:
        """Let the next clients move."""
        while self._queued and len(self._moving) < self.moving_together:
            session = next(iter(self._queued))
            if self._awaits_confirmation(session):
                return
            self._moving.add(session)
            self._replica.host.reply(session, self._queued.pop(session), {})

    def _awaits_confirmation(self, session: int) -> bool:
        """True if a release is in flight. If the client left now, it would not learn the result."""
        is_releasing = any(handle.ending for handle in self._sessions[session].handles.busy())
        return is_releasing or any(whose == session for _, whose, _, _ in self._replies.deferred.writes)

    def is_prepared(self) -> bool:
        """True if the clients are ready and have their replies, or if waiting for that is pointless."""
        if not self._may_keep_locks():
            return True
        self._count_silence()
        if self._silence >= self._patience():
            return True
        if self._unready or self._has_work_in_flight():
            return False
        return not any(handle.ending for handle in self._sessions.busy())

    def _may_keep_locks(self) -> bool:
        """False if the node has no locks in the table. A quorum that is lost during the stop may soon return."""
        replica = self._replica
        if replica.state is not State.NO_QUORUM:
            self._quorum_lost_at = None
            return replica.state is not State.JOINING
        if self._quorum_lost_at is None:
            self._quorum_lost_at = replica.now
        is_recent = replica.now - self._quorum_lost_at < replica.host.config.timing.lease
        return self._had_quorum and is_recent and bool(self._unready)

    def _has_work_in_flight(self) -> bool:
        """True if a message or a reply is still to be sent or confirmed."""
        replica, deferred = self._replica, self._replies.deferred
        return bool(len(replica.outbox) or replica.backlog.busy or deferred.writes or deferred.unstable)

    def _note_progress(self) -> None:
        self._silence, self._counted_until = 0, self._replica.now

    def _count_silence(self) -> None:
        """Add the time since the last call. Time without a quorum always counts, because that may never end."""
        replica = self._replica
        gap, self._counted_until = replica.now - self._counted_until, replica.now
        self._watch_ring()
        if replica.state is State.NO_QUORUM:
            self._silence += gap
        elif not self._delays_clients():
            self._silence += min(gap, int(LONGEST_GAP * replica.host.config.timing.lease))

    def _watch_ring(self) -> None:
        """Note since when work has been in flight without the delivery of one of this node's messages."""
        outbox = self._replica.outbox
        before, self._delivered = self._delivered, outbox.mark()[1] - len(outbox)
        if not self._has_work_in_flight():
            self._waits_since = None
        elif self._waits_since is None or self._delivered != before:
            self._waits_since = self._replica.now

    def _delays_clients(self) -> bool:
        """True if clients may be silent only because they are waiting for this node, or for the ring."""
        replica, since = self._replica, self._waits_since
        is_ring_slow = since is not None and replica.now - since > SLOW_RING * replica.host.config.timing.lease
        return is_ring_slow or replica.backlog.busy or len(replica.outbox) >= WINDOW

    def _patience(self) -> int:
        lease = self._replica.host.config.timing.lease
        return max(lease, self._replica.keep.setting) if self._keeping or self._queued else lease
