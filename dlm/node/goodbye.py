"""The last part of a graceful stop: the node ends all handles, then says goodbye in the ordered stream.

After a goodbye the other members grant this node's locks without waiting for its leases. So the goodbye waits
for the replies to the clients, and for the holders: their work under the locks has to end first
(``dlm.node.locks.taken_locks``).

It is never sent by ``begin``, but at a later event: the shell writes the sessions' pages after each event, and a
handle has ended only when its page says so.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from dlm.node.node import LockNode
from dlm.replication.schedule import NEXT_TURN, Stage
from dlm.table.messages import Kind

__all__ = ["Goodbye"]


class Goodbye:
    """The goodbye of one node."""

    def __init__(self, node: LockNode) -> None:
        self._node = node
        self.due = False  #: the handles have ended, the goodbye is still to be sent
        self.holders_until = 0  #: the leases of this node's clients would have run until then
        node.schedule.add(Stage.BACKGROUND, self, "due", self._next_deadline, lambda now: self.send_if_ready())
        node.schedule.forbid_quiet(node, "leaving_now")

    def begin(self) -> None:
        """Stop the lease, refuse new locks, and start to end all handles."""
        node, replica = self._node, self._node.replica
        node.leaving_now = node.lockspaces.leaving = True
        node.fencing.leaving()
        self.holders_until = replica.lease.given_until
        replica.lease.new_generation()
        replica.lease.running = False
        replica.backlog.add_input(partial(replica.backlog.start, self._end_handles()))

    def _end_handles(self) -> Iterator[int]:
        node = self._node
        yield from node.cached.of_lockspace()  # else the goodbye would mark their value blocks as not valid
        holders = node.taken.holders()
        yield from node.operations.leave()
        node.losses.write_log()
        for session, numbers in holders.items():
            node.taken.give_notice(session, b"", numbers)
        self.due = True

    def holders_know(self) -> bool:
        """True if every holder has confirmed the loss of its locks, or its lease has expired."""
        return self._node.replica.now >= self.holders_until or self._node.taken.all_confirmed()

    def _next_deadline(self) -> int | None:
        if not self._node.replica.open:
            return None
        return NEXT_TURN if self.holders_know() else self.holders_until

    def send_if_ready(self) -> None:
        """Send the goodbye that is ``due``, unless it has to wait for holders or for a primary view."""
        replica, losses = self._node.replica, self._node.losses
        if replica.open and self.holders_know():
            self.due = False
            replica.send(Kind.GOODBYE, (losses.in_stop,) if losses.in_stop else ())

    def may_leave(self) -> bool:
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
            self.due = True
        return False
