"""What the members of a view do while some of them stop, so that the lock table and its locks outlast them (M15).

Each member sends STOP to say whether it is stopping, whether it has the table, and whether its clients are ready.

* While the members that stay have a quorum, a stopping node only makes sure that one of them has the table.
* Otherwise all members *pause*. They grant no new locks, and their clients have their locks kept. A stopping node
  waits until every member is ready and has the table, because any quorum of them may be the one that returns.

STOP has no serial number, so a view may drop it. Each member therefore repeats it in every primary view.
"""

from __future__ import annotations

from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.handles import Session, Sessions
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.replies import Replies
from dlm.node.restarts.graceful_stop import GracefulStop
from dlm.node.stop_phase import Stop
from dlm.protocol.modes import NONE
from dlm.table import bodies
from dlm.table.copies.surviving_state import decide_view, summaries_of
from dlm.table.copies.table_copy import Replica
from dlm.table.messages import Kind, Message, encode
from vsync.errors import Backpressure
from vsync.quorum.policy import evaluate_without
from vsync.types.views import NO_RING, Member, View


class FullStop:
    """What one node knows about the stops of all members."""

    def __init__(
        self,
        replica: Replica,
        graceful_stop: GracefulStop,
        kept: KeptLocks,
        cached: CachedLocks,
        pause: Pause,
        own_stop: Stop,
    ) -> None:
        self._replica = replica
        self._graceful_stop = graceful_stop
        self._kept = kept
        self._cached = cached
        self._pause = pause
        self._own_stop = own_stop
        #: The members that stop, including this node. A stop cannot be undone, so this outlasts a view.
        #: Otherwise each view would end the pause for a moment, and clients would stop keeping their locks.
        self.stopping: set[Member] = set()
        # The rest belongs to the current view.
        self._view: View | None = None  #: ``None`` unless it is primary and all members know STOP
        self._members: frozenset[int] = frozenset()  #: those with a lock service
        self._with_table: set[int] = set()
        self._ready: set[int] = set()
        self._is_announced = False  #: this node has delivered its own announcement
        self._sent: bodies.Stop | None = None

    # -- inputs

    def begin(self) -> None:
        """This node has been asked to stop."""
        self.stopping.add(self._replica.host.me)
        self._review_pause()
        self.run()

    def view(self, view: View) -> None:
        """A regular view has come. Without a quorum, a pause continues, so that the locks stay kept."""
        self._view = view if view.primary else None
        self._ready, self._is_announced, self._sent = set(), False, None
        if view.primary:
            self.stopping &= set(view.members)
            self._members = frozenset(summaries_of(view))
            self._with_table = set(decide_view(view).sources or self._members)
            self._review_pause()

    def deliver(self, origin: Member, message: Message) -> None:
        """A STOP. One from an earlier view still shows that its sender stops."""
        stop = bodies.read(bodies.Stop, message.body)
        if self._view is None:
            return
        if (stop.view_seq, stop.view_rep) == self._view.id:
            self._is_announced |= stop.is_stopping and origin == self._replica.host.me
            if stop.has_table:
                self._with_table.add(origin.node)
            if stop.is_ready:
                self._ready.add(origin.node)
        if stop.is_stopping and origin not in self.stopping:
            self.stopping.add(origin)
            self._review_pause()
        self.run()

    def run(self) -> None:
        """Tell the other members what has changed here. It is called at each token while any member stops."""
        replica, view = self._replica, self._view
        if view is None or not self.stopping or len(self._members) == 1:
            return
        is_stopping, was_ready = replica.host.me in self.stopping, self._sent is not None and self._sent.is_ready
        is_ready = replica.paused and (was_ready or self._clients_are_ready())
        stop = bodies.Stop(*view.id, is_stopping, replica.has_table, is_ready)
        is_known = stop == bodies.Stop(*view.id, False, replica.me in self._with_table, False)
        if stop == self._sent or is_known:
            return
        try:
            replica.host.submit(encode(Kind.STOP, NO_RING, 0, stop))
        except Backpressure:
            return  # the next token brings room
        self._sent = stop

    def _clients_are_ready(self) -> bool:
        if self._replica.host.me not in self.stopping:
            return self._pause.clients_are_ready()
        return self._own_stop.is_leaving or self._graceful_stop.is_prepared()

    def _review_pause(self) -> None:
        replica, view = self._replica, self._view
        if view is None:
            return
        nodes = [member.node for member in self.stopping]
        takes_quorum = bool(nodes) and not evaluate_without(view, *nodes).primary
        if takes_quorum == replica.paused:
            return
        replica.paused = takes_quorum  # only a view ends a pause, and it retries all deferred replies
        if takes_quorum:
            replica.host.event("dlm.paused", stopping=sorted(map(replica.host.config.name, nodes)))
            self._pause.begin()
            self._cached.forbid_uses(b"")  # first: a client that is ready must not take a cached lock again
            replica.backlog.add_input(self._take_back_cached)
            self._graceful_stop.refuse_moves()
        self._kept.tell()

    def _take_back_cached(self) -> None:
        self._replica.backlog.start(self._cached.of_lockspace())

    # -- for a node that stops

    def lets_leave(self) -> bool:
        """True if this node's departure would now cost neither the table nor a lock that can be kept."""
        if self._view is None or len(self._members) == 1 or self._replica.host.me not in self.stopping:
            return True
        if not self._is_announced:  # a simultaneous stop of another member may be ordered before this one
            return False
        if self._replica.paused:
            return self._members <= self._ready & self._with_table
        return bool(self._with_table - {member.node for member in self.stopping})

    def awaits_goodbyes(self) -> bool:
        """True while a stopping member needs the quorum for its goodbye, without which it counts as failed."""
        replica = self._replica
        if not (replica.paused and replica.open):
            return False
        memberships = [replica.table.members.get(member.node) for member in self.stopping]
        return any(each is not None and not each.said_goodbye for each in memberships)

    def leaves_quorum_behind(self) -> bool:
        """True if this node need not save its table (M16)."""
        return self._is_announced and not self._replica.paused and self.lets_leave()


# -- pause -----------------------------------------------------------------------------------------------------
# Decides when the clients of a paused node have had their locks kept.
#
# The node itself does not stop, so its clients hear the phase ``draining``. Every release of the library keeps its
# locks in that phase, but none reports when it is done. The node therefore looks at the handles. Some can never be
# kept, and a client may be stalled, so it also gives up when no lock has been kept for one lease.

#: As a share of the lease. A lock that looks kept may not be: its client has yet to read the reply to KEEP, or it
#: has given up the keep time before telling the node (M11). Those messages must have time to arrive.
SETTLING = 1 / 8


class Pause:
    """The clients of one node during a pause. Times are in µs."""

    def __init__(self, replica: Replica, sessions: Sessions, replies: Replies, kept: KeptLocks) -> None:
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._kept = kept
        self._progress_at = 0
        self._unsettled_at = 0  #: when a lock was last seen to be unkept, or to await the reply to KEEP
        self._keeps = 0  #: ``Confirmations.keeps`` at the time of the last progress

    def begin(self) -> None:
        """The clients are about to hear of the pause."""
        self._progress_at = self._unsettled_at = self._replica.now
        self._keeps = self._replies.confirmations.keeps

    def clients_are_ready(self) -> bool:
        """True if their locks are kept and they have the replies, or if waiting for that is pointless."""
        now, lease = self._replica.now, self._replica.host.config.timing.lease
        if self._keeps != self._replies.confirmations.keeps:
            self._keeps, self._progress_at, self._unsettled_at = self._replies.confirmations.keeps, now, now
        if now - self._progress_at >= lease:
            return True
        holders = [self._sessions[number] for number in self._kept.watching if self._sessions[number].handles]
        if self._replies.deferred.writes or not all(map(_has_only_kept_locks, holders)):
            self._unsettled_at = now
            return False
        return not holders or now - self._unsettled_at >= SETTLING * lease


def _has_only_kept_locks(session: Session) -> bool:
    busy = session.handles.busy()
    not_held = sum((handle.mode == NONE or handle.ending) and handle.h not in session.kept for handle in busy)
    is_asking = any(handle.keep_rid for handle in busy)
    return not is_asking and len(session.handles) - not_held <= len(session.kept)
