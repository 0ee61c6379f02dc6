"""What leaving ``with client:`` does: it releases the locks that the code in the block has left.

It never closes the client, because it cannot know who else uses it. A client closes when the program drops it.
"""

from __future__ import annotations

from typing import Any

from dlm.client.session.core.dialer import Dialer
from dlm.client.session.core.lock_record import Record
from dlm.client.session.owners.surroundings import ENCLOSING, ClientBlock, running_generator


class ClientBlocks:
    """The open blocks of a connection, or of its clients for the lockspace ``space``."""

    def __init__(self, connection: Dialer[Any], space: str | None) -> None:
        self._connection = connection
        self._space = space
        self._key = object()  #: contexts refer to this, so that they keep no connection alive
        self._open: list[None] = []  #: an atomic count

    def enter(self) -> None:
        """Begin a block."""
        stale = None if self._open else self._key  # blocks that have ended in another context still have their key
        self._open.append(None)
        outer = [block for block in ENCLOSING.get() if block.key not in (None, stale)]
        ENCLOSING.set((*outer, ClientBlock(self._key)))

    def leave(self) -> None:
        """End a block, and release its locks."""
        # A generator may end its block in another context. Then its locks are unknown, and stay.
        block = self._ending_block()
        if block is not None:
            block.key = None
        try:
            self._open.pop()
        except IndexError:  # it began before a fork, in another event loop, or not at all
            return
        for record in self._records_in(block):
            if record.ends_with_block() and not self._has_inner_block(record, block):
                record.take_back("session_closed" if self._space is None else "space_closed")

    def _ending_block(self) -> ClientBlock | None:
        """Return the caller's innermost block. Those of interleaved generators are not nested."""
        blocks, generator = [each for each in ENCLOSING.get() if each.key is self._key], id(running_generator())
        own = [each for each in blocks if each.generator == generator] or blocks
        return own[-1] if own else None

    def _has_inner_block(self, record: Record, block: ClientBlock | None) -> bool:
        """A task inherits the blocks of its creator, and its own block may outlast them."""
        return any(each.key is self._key for each in record.blocks[record.blocks.index(block) + 1 :])

    def _records_in(self, block: ClientBlock | None) -> list[Record]:
        connection = self._connection
        sessions = connection.former | ({connection.session} if connection.session else set())
        tables = [each.registered.copy() for each in sessions if not each.foreign]
        records = [record for table in tables for record in table.values() if block in record.blocks]
        return [record for record in records if self._space in (None, record.space)]
