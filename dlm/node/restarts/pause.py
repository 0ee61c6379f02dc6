"""Decides when the clients of a paused node have had their locks kept (``full_stop``).

The node itself does not stop, so its clients hear the phase ``draining``. Every release of the library keeps its
locks in that phase, but none reports when it is done. The node therefore looks at the handles. Some can never be
kept, and a client may be stalled, so it also gives up when no lock has been kept for one lease.
"""

from __future__ import annotations

from dlm.node.locks.handles import Session, Sessions
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.replies import Replies
from dlm.protocol.modes import NONE
from dlm.table.copies.table_copy import Replica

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
