"""What leaving ``with client:`` does. One caller must not take away the locks of the others.

The block of ``with Client() as locks:`` *owns* the client, which is closed when that block and all overlapping ones
have ended. Any other block *borrows* the client. It leaves it open, and releases only what its own code has left.
"""

from __future__ import annotations

import logging
from contextvars import ContextVar
from typing import TYPE_CHECKING

from dlm.session.owners.surroundings import running_generator
from dlm.types.names import name_text

if TYPE_CHECKING:
    from dlm.session.connection import Connection
    from dlm.session.session import Registration

__all__ = ["ENCLOSING", "ClientBlock", "ClientBlocks"]

_log = logging.getLogger("dlm")
_TAKEN = (
    "the end of `with locks:` closes the client or its lockspace while another thread or task holds %r: wait for "
    "that caller inside the block. To share a client, use it without `with`, and call close() at the exit"
)
_TAKEN_FROM_CALLER = (
    "the end of `with locks:` closes the client or its lockspace, and so releases %r, which was acquired before "
    "that block. To use a client that the caller still needs, omit `with`"
)


class ClientBlock:
    """One pass through a block."""

    def __init__(self, key: object) -> None:
        self.key = key  #: of its ``ClientBlocks``, or ``None`` after its end
        self.generator = id(running_generator())  #: only an id, so that a context keeps no frame alive
        self.ended_while_owned = False  #: then the close of the client is to release the locks that it has left


#: The blocks around the running code, the innermost last. Each lock notes them when it is requested.
ENCLOSING: ContextVar[tuple[ClientBlock, ...]] = ContextVar("dlm-client-blocks", default=())


class ClientBlocks:
    """The open blocks of a connection, or of its clients for the lockspace ``space``."""

    def __init__(self, connection: Connection, space: str | None) -> None:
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
            and all(note.caller is note.session.caller() for note in self._notes() if note.is_in_use())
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
            for note in self._notes():
                if block in note.blocks and note.ends_with_block() and not self._has_inner_block(note, block):
                    note.take_back("session_closed" if self._space is None else "space_closed")
        return False

    def _ending_block(self) -> ClientBlock | None:
        """Return the caller's innermost block. Those of interleaved generators are not nested."""
        blocks, generator = [each for each in ENCLOSING.get() if each.key is self._key], id(running_generator())
        own = [each for each in blocks if each.generator == generator] or blocks
        return own[-1] if own else None

    def _has_inner_block(self, note: Registration, block: ClientBlock | None) -> bool:
        """A task inherits the blocks of its creator, and its own block may outlast them."""
        return any(each.key is self._key for each in note.blocks[note.blocks.index(block) + 1 :])

    def _warn_of_taken_locks(self, ending: ClientBlock | None) -> None:
        """Released programs stop their workers by leaving the block, so it closes the client under them too."""
        for note in self._notes():
            if not (note.relied_on and note.is_in_use()):
                continue
            is_from_block = any(block.ended_while_owned for block in note.blocks)
            if note.caller is not note.session.caller():
                text = "" if is_from_block and note.holder is None else _TAKEN
            else:  # without ``ending``, the locks of the block are unknown
                text = "" if is_from_block or note.is_exempt or ending is None else _TAKEN_FROM_CALLER
            if text:
                _log.warning(text, name_text(note.name))
                return

    def _notes(self) -> list[Registration]:
        connection = self._connection
        sessions = connection.former | ({connection.session} if connection.session else set())
        notes = [note for each in sessions if not each.foreign for note in each.registered.copy().values()]
        return [note for note in notes if self._space in (None, note.space)]
