"""The work in each phase of a graceful stop (``dlm.node.stop_phase``), and when it is complete.

First the clients have their locks kept (``restarts``). Then the node closes all handles, and says goodbye in the
ordered stream. It stays while other stopping members need it for their quorum.

After a goodbye the other members grant this node's locks without waiting for its leases. So the goodbye waits
for the replies to the clients, and for the holders: their work under the locks has to finish first
(``dlm.node.locks.taken_locks``). It is never sent by ``leave``, but at a later event: the shell writes the
sessions' pages after each event, and a handle is invalid only when its page says so.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from dlm.node.node import LockNode
from dlm.node.stop_phase import Event, Phase
from dlm.table.copies.schedule import NEXT_TURN, Stage
from dlm.table.messages import Kind
from vsync.service import PREPARE_LIMIT_US


class Departure:
    """The graceful stop of one node."""

    def __init__(self, node: LockNode) -> None:
        self._node = node
        self._stop = node.stop
        self._holders_until = 0  #: the leases of this node's clients would have run until then
        # This task also keeps a stopping node from being quiet.
        node.schedule.add(Stage.BACKGROUND, node.stop, "phase", self._next_deadline, lambda now: self.say_goodbye())

    # -- the clients have their locks kept

    def prepare(self, now: int) -> int:
        """Let the clients have their locks kept, if there is a keep time. Return until when that may take."""
        node, stop = self._node, self._stop
        # A node that has just started may still complete a primary view, whose members must then hear of its stop.
        is_starting = node.replica.primary is None and bool(node.host.config.timing.keep or node.saving.table)
        if (node.replica.keep.setting or is_starting) and not stop.deadline:
            stop.deadline = now + max(PREPARE_LIMIT_US, node.host.config.timing.lease)
            stop.advance(Event.PREPARE)
            node.graceful_stop.begin()
            node.replica.backlog.add_input(self._announce)
        return stop.deadline

    def _announce(self) -> None:
        node = self._node
        node.cached.forbid_uses(b"")  # first: a client that is ready must not take a cached lock again
        node.graceful_stop.wait_for(node.kept.watching)
        self._stop.advance(Event.ANNOUNCE)
        node.kept.tell()
        node.counts.review_stop()
        node.saving.stopping()  # before the pause that this stop may begin
        node.full_stop.begin()
        node.replica.backlog.start(node.drain.stop())

    def is_prepared(self) -> bool:
        """True if the node need not wait any longer for its clients, or for the other members."""
        node, stop = self._node, self._stop
        if not stop.deadline:
            return True
        if node.counts.are_pending:
            return False
        return node.graceful_stop.is_prepared() and stop.is_announced and node.full_stop.lets_leave()

    # -- the goodbye

    def leave(self) -> None:
        """Stop the lease, refuse new locks, and start to close all handles."""
        node, replica = self._node, self._node.replica
        self._stop.advance(Event.LEAVE)
        node.counts.review_stop()
        node.fencing.leaving()
        self._holders_until = replica.lease.given_until
        replica.lease.new_generation()
        replica.lease.running = False
        replica.backlog.add_input(partial(replica.backlog.start, self._close_handles()))

    def _close_handles(self) -> Iterator[int]:
        node = self._node
        yield from node.cached.of_lockspace()  # else the goodbye would mark their value blocks as not valid
        holders = node.taken.holders()
        yield from node.operations.leave()
        node.losses.write_log()
        for session, numbers in holders.items():
            node.taken.give_notice(session, b"", numbers)
        self._stop.advance(Event.NEED_GOODBYE)

    def _holders_know(self) -> bool:
        """True if every holder has confirmed the loss of its locks, or its lease has expired."""
        return self._node.replica.now >= self._holders_until or self._node.taken.all_confirmed()

    def _next_deadline(self) -> int | None:
        if self._stop.phase is not Phase.GOODBYE_DUE or not self._node.replica.open:
            return None
        return NEXT_TURN if self._holders_know() else self._holders_until

    def say_goodbye(self) -> None:
        """Send the goodbye if it is due, unless it has to wait for holders or for a primary view."""
        replica, losses = self._node.replica, self._node.losses
        if self._stop.phase is Phase.GOODBYE_DUE and replica.open and self._holders_know():
            self._stop.advance(Event.SEND_GOODBYE)
            replica.send(Kind.GOODBYE, (losses.in_stop,) if losses.in_stop else ())

    def waits_until(self) -> int:
        """Return until when the node may have to wait for holders, or for the other members.

        The core asks again when its patience ends. It would never shorten a long extension, even without a need.
        """
        for_members = min(self._node.host.now, self._stop.deadline) if self._is_needed_by_members() else 0
        return max(self._holders_until, for_members)

    def may_leave(self) -> bool:
        """True if the node need not wait any longer for its goodbye, or for the other members."""
        return self._is_goodbye_done() and not self._is_needed_by_members() and not self._owes_replies()

    def _is_goodbye_done(self) -> bool:
        """True if the goodbye is delivered, or the clients have their replies and no member can hear a goodbye."""
        replica = self._node.replica
        member = replica.table.members.get(replica.me)
        if member is not None and member.said_goodbye:
            return True
        if replica.backlog.busy:
            return False
        if not replica.open or member is None:
            return True
        if not len(replica.outbox):  # a view may have admitted this node again after its goodbye
            self._stop.advance(Event.NEED_GOODBYE)
        return False

    def _owes_replies(self) -> bool:
        """True while a client would never learn the outcome of a change that the disks are about to confirm."""
        node = self._node
        return bool(node.replies.deferred.unstored_writes) and node.replica.open and not node.store.is_stalled

    def _is_needed_by_members(self) -> bool:
        node = self._node
        return not node.full_stop.lets_leave() or node.full_stop.awaits_goodbyes()
