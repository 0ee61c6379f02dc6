"""The rules of the table in old lock recordings. Only a replay uses them.

In a view with a node of 0.1.0 (wire version 3), every block of fencing tokens had the size ``FENCE_BLOCK``, and a
request for another size was ignored. A snapshot from such a view has format 2, and differs in nothing else.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from dlm.table import constants, snapshot
from dlm.table.bodies import RefillSome
from dlm.table.effects import Effects
from dlm.table.messages import Kind, Message
from dlm.table.names.directory import DirectoryEntry
from dlm.table.table import Table
from dlm.table.turn_budget import Start
from vsync.types.views import Member, RingId

OLDEST = 3  #: of the file. Its views do not say which members know the present rules, as none does
_OLD_FORMAT = 2  #: of a snapshot
_OBSERVER = 0  #: no node has this number, so the table is master of no name and only counts the tokens


class ReplayedTable(Table):
    """A table that follows the rules of each recorded view. Raises ``Damage`` if the snapshot is unreadable."""

    def __init__(self, data: bytes, now: int) -> None:
        super().__init__(_OBSERVER)
        if data[1:2] == bytes([_OLD_FORMAT]):  # the first field of the head
            self.snapshot_format = _OLD_FORMAT
        self._next_format = self.snapshot_format
        snapshot.decode(self, data, now)

    def expect_view(self, memberships: Iterable[Sequence[Any]]) -> None:
        """Take the rules of the next view from its record. Messages before that view follow the previous ones."""
        all_know_rules = all(any(row[3:]) for row in memberships)
        self._next_format = Table.snapshot_format if all_know_rules else _OLD_FORMAT

    def begin_epoch(self, ring: RingId) -> None:
        self.snapshot_format = self._next_format
        super().begin_epoch(ring)

    def apply(self, origin: Member, message: Message, start: Start = sum) -> Effects | None:
        if self._has_old_rules and message.kind == Kind.REFILL_SOME:
            # It takes a position, but no tokens.
            message = message._replace(body=RefillSome(*message.body)._replace(size=0))
        return super().apply(origin, message, start)

    def refill_fences(self, entry: DirectoryEntry, count: int) -> None:
        super().refill_fences(entry, constants.FENCE_BLOCK if self._has_old_rules and count else count)

    def reserve_fences(self, entry: DirectoryEntry) -> None:
        if self._has_old_rules:
            self.last_fence += constants.FENCE_BLOCK
        else:
            super().reserve_fences(entry)

    @property
    def _has_old_rules(self) -> bool:
        return self.snapshot_format == _OLD_FORMAT
