"""The goodbye of a node that stops without a quorum: it is saved, and said after the next start (M23).

The table that continues has no goodbye of that node, so it records a failure. The node clears that failure with the
ordinary message. Grants still wait for the grace period, so its former holders need not have confirmed anything.
"""

from __future__ import annotations

from dlm.replication.replica import Replica
from dlm.replication.saved_table import SavedGoodbye
from dlm.table import bodies
from dlm.table.messages import Kind

__all__ = ["LateGoodbye"]


class LateGoodbye:
    """The goodbye that one node saves, and the one that its previous process has saved."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.found: SavedGoodbye | None = None
        self._was_idle = False  #: the last loss of the quorum has interrupted no holder

    def frozen(self, has_holders: bool) -> None:
        """The node stops serving. If its lease has expired already, interrupted holders may have gone by now."""
        self._was_idle = not has_holders and self._replica.now < self._replica.lease.given_until

    def to_save(self) -> SavedGoodbye | None:
        """Return the goodbye for the file, unless the node had failed before it was stopped.

        A provisional table lacks the earlier failures of this node, which the table that replaces it may have.
        """
        replica = self._replica
        is_graceful = (replica.paused and replica.is_pause_timely) or (replica.frozen and self._was_idle)
        if not is_graceful or replica.provisional.state is not None:
            return None
        earlier = [each.position for each in replica.table.failures.all if each.node == replica.me]
        return SavedGoodbye(replica.host.me.incarnation, max(earlier, default=0))

    def say(self) -> None:
        """A membership begins with a complete table: clear the failures that the stop has caused.

        CLEARED also applies to all earlier failures of this node, so it omits what those still need.
        """
        replica, goodbye = self._replica, self.found
        if goodbye is None:
            return
        still_needed: dict[str, int] = {}  # by lockspace
        for each in [each for each in replica.table.failures.all if each.node == replica.me]:
            space, node, incarnation, position = each.name
            if incarnation != goodbye.incarnation or position <= goodbye.after:
                still_needed[space] = still_needed.get(space, 0) | each.needs
            elif bits := each.needs & ~still_needed.get(space, 0):
                cleared = bodies.ClearedUpTo(node, incarnation, space, bits, "it had stopped gracefully", position)
                replica.send(Kind.CLEARED, cleared)
