"""Saves the lock table when the node has left the ring, and holds a saved table until the first primary view."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgpack

from dlm.node.locks.handles import Sessions
from dlm.table import bodies
from dlm.table.copies.saved_table import SavedTable, table_pieces
from dlm.table.copies.table_copy import Replica, State
from dlm.table.messages import BATCHABLE_STARTS, Kind, Message, decode
from dlm.table.table import Table
from vsync.service import Undelivered
from vsync.types.views import NO_RING, RingId


class Saving:
    """The saved table of one node."""

    def __init__(self, replica: Replica, sessions: Sessions) -> None:
        self._replica = replica
        self._sessions = sessions
        self._has_interrupted = False  #: the last loss of the quorum has surprised a holder
        self._had_no_lease = False  #: the stop has found a holder without a lease, before a view showed why
        self.table: SavedTable | None = None  #: from the start until the first primary view
        self.problem = ""  #: why the file that the node found at its start is of no use

    @property
    def goodbye(self) -> RingId:
        """The view in which the previous process has stopped gracefully, if its file says so (M20)."""
        return self.table.summary.ring if self.table is not None and self.table.has_goodbye else NO_RING

    def frozen(self) -> None:
        """The node has lost its quorum. Unless a stop has announced that, holders are interrupted by a failure.

        Their work could continue when the quorum returns. A stop before then leaves it unfinished.
        """
        self._has_interrupted = self._has_unwarned_holder()

    def stopping(self) -> None:
        """The node begins its stop. After a failure, the lease expires before the view comes."""
        replica = self._replica
        if not replica.frozen and replica.now >= replica.lease.deadline:
            self._had_no_lease = self._has_unwarned_holder()

    def _has_unwarned_holder(self) -> bool:
        prefixes = [space.prefix for space in self._replica.table.spaces if space.options.needs]
        holders = (session.handles.holds(prefix) for prefix in prefixes for session in self._sessions.values())
        return not self._replica.paused and any(holders)

    def found(self, content: bytes | None, problem: str) -> None:
        """The node has started with a file. ``problem`` says why there is no content."""
        try:
            self.table = None if content is None else SavedTable(content)
        except ValueError as error:
            problem = str(error)
        if problem:
            self.problem = f"the saved lock table of {self._replica.host.config.name(self._replica.me)} {problem}"
            self._replica.host.event("dlm.saved_table_unusable", what=self.problem)

    def pieces(self, undelivered: Sequence[Undelivered]) -> Iterator[bytes] | None:
        """Return the content of the next file, or ``None``. Afterwards the node has no table."""
        replica = self._replica
        replica.backlog.run()
        if self.table is not None:  # its file became invalid with the first ring (M18)
            return iter([self.table.content])
        if not replica.has_table or not replica.keep.setting:
            return None
        has_goodbye = not (replica.frozen and self._has_interrupted) and not self._had_no_lease
        # The clients must not hear what the remaining messages decide, so the table leaves the replica first.
        table, replica.table = replica.table, Table(replica.me)
        replica.state, replica.complete = State.NO_QUORUM, False
        for each in undelivered:
            for message in _operations(each.payload) if each.ring == table.ring else ():
                table.apply(each.origin, message)
        sum(table.removing_anchors([]))
        sum(table.dismissing_parties([]))  # the format has neither, and no request outlives the stop
        return table_pieces(table, replica.keep.empty_wait(replica.now), has_goodbye)


def _operations(payload: bytes) -> list[Message]:
    """Return the messages in a payload that can change the table, as ``DlmService.deliver`` finds them."""
    try:
        message = decode(payload)
    except (ValueError, TypeError, msgpack.exceptions.UnpackException):
        return []
    if message.kind == Kind.BATCH:
        parts = bodies.read(bodies.Batch, message.body).payloads
        return [inner for part in parts if part[:3] in BATCHABLE_STARTS for inner in _operations(part)]
    return [message] if message.serial else []
