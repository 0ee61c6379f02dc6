"""The first part of a graceful stop: clients have their locks kept, and remote clients move to other nodes.

The node waits until every client is ready or gone. It gives up when there has been no progress for one lease, so a
stalled client cannot delay the stop for long.

Remote clients move a few at a time. Each one opens its next session before it closes this one, so it has a lease
while it waits for its turn, and the other nodes are not flooded with TLS handshakes.
"""

from __future__ import annotations

from collections.abc import Iterable

from dlm.node.jobs import WINDOW
from dlm.node.locks.handles import Sessions
from dlm.node.locks.replies import Replies
from dlm.replication.replica import Replica, State

__all__ = ["GracefulStop"]

MOVING_TOGETHER = 8  #: How many remote clients look for another node simultaneously.


class GracefulStop:
    """The sessions for which a stopping node waits. Times are in µs."""

    def __init__(self, replica: Replica, sessions: Sessions, replies: Replies) -> None:
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self.deadline = 0  #: When the node stops waiting even if there is progress; 0 if it is not stopping.
        self.moving_together = MOVING_TOGETHER  #: The simulator draws other values.
        self._progress_at = 0
        self._keeps_seen = 0
        self._unready: set[int] = set()
        self._queued: dict[int, int] = {}  #: By session, the request that waits for its turn to move.
        self._moving: set[int] = set()

    def begin(self, deadline: int) -> None:
        """The node has been asked to stop."""
        self.deadline, self._progress_at = deadline, self._replica.now

    def wait_for(self, sessions: Iterable[int]) -> None:
        """Wait for those of these sessions that have locks."""
        self._unready = {session for session in sessions if self._sessions[session].handles}

    def queue_move(self, session: int, rid: int) -> None:
        """A client has had its locks kept. Reply when it is its turn to move to another node."""
        if session in self._unready and session not in self._queued and session not in self._moving:
            self._queued[session] = rid
            self._progress_at = self._replica.now
            self.run()
        else:
            self._replica.host.reply(session, rid, {})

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
            self._progress_at = self._replica.now
        self._unready.remove(session)
        self._moving.discard(session)
        if rid := self._queued.pop(session, 0):
            self._replica.host.reply(session, rid, {})
        self.run()

    def run(self) -> None:
        """Note the locks that were kept since the last call, and let the next clients move."""
        is_busy = len(self._replica.outbox) >= WINDOW  # KEEPs may be queued behind other messages
        if self._keeps_seen != self._replies.keeps or is_busy:
            self._keeps_seen, self._progress_at = self._replies.keeps, self._replica.now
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
        replica, deferred = self._replica, self._replies.deferred
        can_keep = replica.state in (State.RUNNING, State.CATCHING_UP)
        is_stuck = replica.now >= self._progress_at + replica.host.config.timing.lease
        if not self.deadline or not can_keep or is_stuck:
            return True
        if self._unready or len(replica.outbox) or replica.backlog.busy or deferred.writes or deferred.unstable:
            return False
        return not any(handle.ending for handle in self._sessions.busy())
