"""Hands the table's facts to the store (``vsync.store``), and sends the replies that have waited for it.

The table's position is the store's. A reply about a fact waits first until all members have the change, and then
until a quorum has stored it. The first keeps it in a table that continues, and the second in one that is built from
copies.
"""

from __future__ import annotations

from dlm.node.locks.replies import Replies
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.facts import Facts
from vsync.store.copies import Stamp


class Storing:
    """It works only while the node may reply, so the table is complete, in the present view, and between events."""

    def __init__(self, replica: Replica, replies: Replies) -> None:
        self._replica, self._replies, self._store = replica, replies, replica.store
        self._is_due = False
        self.is_active = False  #: it is due, or the store has a deadline
        self._store.on_progress = self.wake
        replica.schedule.add(Stage.LOCKS, self, "is_active", self._next_deadline, self._run, quiet=True)

    def wake(self) -> None:
        """Something has changed: a fact, the view, the table, or what is stored. Plain inputs can do that too."""
        self._is_due = self.is_active = self._store.is_attached
        self._replica.schedule.invalidate()

    def _next_deadline(self) -> int | None:
        return self._replica.now if self._is_due else self._store.deadline

    def _run(self, now: int) -> None:
        store, facts = self._store, self._replica.table.facts
        if self._is_due:
            facts.notify = self.wake
            self._write(facts)
            self._is_due = False
            if facts.last > facts.confirmed:
                store.expect(facts.last)
                self._confirm(facts)
        store.fire(now)
        self.is_active = self._is_due or store.deadline is not None

    def _write(self, facts: Facts) -> None:
        """Each view needs a write, even without a change: votes can change only after that."""
        store, table = self._store, self._replica.table
        is_current = facts.unwritten == {} and store.stamp is not None and store.stamp.view == table.ring
        if not is_current and not store.is_writing:
            changed, facts.unwritten = facts.unwritten, {}
            store.write(Stamp(table.ring, table.applied, store.view is not None), facts.rows, changed)

    def _confirm(self, facts: Facts) -> None:
        """A provisional table confirms nothing: an older one may replace it, without what only one disk had."""
        if self._store.confirmed > facts.confirmed and self._replica.provisional.state is None:
            facts.confirm(self._store.confirmed)
            self._replies.retry_stored()
