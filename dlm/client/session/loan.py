"""The part that an unpickled copy of a client has in the connection that it shares (``dlm/client/pickling.py``).

Closing the connection would free the locks of unrelated tasks. So a copy's requests are marked as if a ``with
client`` block were around them, and its ``close`` is the end of that block. Counting the copies does not do: a
worker drops most of them unclosed, so the count would never reach zero, and a closed copy's locks would stay held.
"""

from __future__ import annotations

from dlm.client.session.connection import Connection
from dlm.client.session.handle import LockHandle
from dlm.client.session.owners.client_blocks import handles_of, release_all
from dlm.client.session.owners.surroundings import ENCLOSING, ClientBlock
from dlm.client.session.session import Session
from dlm.errors import NotConnected
from vsync.ipc.channel import CLOSED_BY_PROGRAM


class Loan:
    """A copy shares it with the clients that its ``space`` returns."""

    def __init__(self) -> None:
        self._block = ClientBlock(object())

    def view_of(self, session: Session) -> Session:
        """Return a view of the session that marks its requests."""
        view, own = session.within(session.space, session.value_limit), (self._block,)
        view.enclosing_blocks = lambda: own + ENCLOSING.get()
        return view

    async def release(self, connection: Connection, kind: type[LockHandle], space: str | None) -> None:
        """Release the copy's handles of class ``kind``, all or those of one lockspace, like a block that fails."""
        if (session := connection.session) is None or session.foreign:
            return
        kept = {serial: each.record for serial, each in connection.keeper.locks.copy().items()}
        records = [
            record
            for _, record in sorted((kept | session.registered).items(), reverse=True)
            if record.ends_with_block() and self._block in record.blocks and space in (None, record.space)
        ]
        reason = "session_closed" if space is None else "space_closed"
        await release_all(handles_of(records, kind), reason, NotConnected(CLOSED_BY_PROGRAM))
