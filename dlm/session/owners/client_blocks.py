"""What leaving ``with client:`` does. One caller must not take away the locks of the others.

The block of ``with Client() as locks:`` *owns* the client, which is closed when that block and all overlapping ones
have ended. Any other block *borrows* the client. It leaves it open, and releases only what its own code has left.
"""

from __future__ import annotations

import logging
from typing import Any

from dlm.session.core.dialer import Dialer
from dlm.session.core.record import Record
from dlm.session.core.states import Attention
from dlm.session.owners.surroundings import ENCLOSING, ClientBlock, running_generator
from dlm.types.names import name_text

_log = logging.getLogger("dlm")
_TAKEN = (
    "the end of `with locks:` closes the client or its lockspace while another thread or task holds %r: wait for "
    "that caller inside the block. To share a client, use it without `with`, and call close() at the exit"
)
_TAKEN_FROM_CALLER = (
    "the end of `with locks:` closes the client or its lockspace, and so releases %r, which was acquired before "
    "that block. To use a client that the caller still needs, omit `with`"
)


class ClientBlocks:
    """The open blocks of a connection, or of its clients for the lockspace ``space``."""

    def __init__(self, connection: Dialer[Any], space: str | None) -> None:
        self._connection = connection
        self._space = space
        self._key = object()  #: contexts refer to this, so that they keep no connection alive
        self._open: list[None] = []  #: an atomic count
        self._is_owned = False

    def enter(self, may_own: bool) -> None:
        """Begin a block. It borrows a client that other callers are already using."""
        owns = (
            may_own
            and not (self._connection.is_lent or self._open)
            and all(record.caller is record.session.caller() for record in self._records() if record.is_in_use())
        )
        stale = None if self._open else self._key  # blocks that have ended in another context still have their key
        self._open.append(None)
        self._is_owned = self._is_owned or owns
        outer = [block for block in ENCLOSING.get() if block.key not in (None, stale)]
        ENCLOSING.set((*outer, ClientBlock(self._key)))

    def leave(self, releases: bool = True) -> bool:
        """End a block, and return True if the client must be closed. Else release its locks, with ``releases``."""
        # A generator may end its block in another context. Then its locks are unknown, and stay.
        block = self._ending_block()
        if block is not None:
            block.key, block.ended_while_owned = None, self._is_owned
        try:
            self._open.pop()
        except IndexError:  # it began before a fork, in another event loop, or not at all
            return not self._connection.is_lent
        if self._is_owned and not self._open:
            self._is_owned = False
            self._warn_of_taken_locks(block)
            return True
        if releases or not self._is_owned:
            for record in self._records():
                if block in record.blocks and record.ends_with_block() and not self._has_inner_block(record, block):
                    record.take_back("session_closed" if self._space is None else "space_closed")
        return False

    def _ending_block(self) -> ClientBlock | None:
        """Return the caller's innermost block. Those of interleaved generators are not nested."""
        blocks, generator = [each for each in ENCLOSING.get() if each.key is self._key], id(running_generator())
        own = [each for each in blocks if each.generator == generator] or blocks
        return own[-1] if own else None

    def _has_inner_block(self, record: Record, block: ClientBlock | None) -> bool:
        """A task inherits the blocks of its creator, and its own block may outlast them."""
        return any(each.key is self._key for each in record.blocks[record.blocks.index(block) + 1 :])

    def _warn_of_taken_locks(self, ending: ClientBlock | None) -> None:
        """Released programs stop their workers by leaving the block, so it closes the client under them too."""
        for record in self._records():
            if not (record.relied_on and record.is_in_use()):
                continue
            is_from_block = any(block.ended_while_owned for block in record.blocks)
            if record.caller is not record.session.caller():
                text = "" if is_from_block and record.holder is None else _TAKEN
            else:  # without ``ending``, the locks of the block are unknown
                is_exempt = record.attention is Attention.EXEMPT
                text = "" if is_from_block or is_exempt or ending is None else _TAKEN_FROM_CALLER
            if text:
                _log.warning(text, name_text(record.name))
                return

    def _records(self) -> list[Record]:
        connection = self._connection
        sessions = connection.former | ({connection.session} if connection.session else set())
        records = [record for each in sessions if not each.foreign for record in each.registered.copy().values()]
        return [record for record in records if self._space in (None, record.space)]
