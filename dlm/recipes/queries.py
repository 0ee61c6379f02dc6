"""Queries that read a value block through an NL lock. No other program can delay them, so they have no timeout."""

from __future__ import annotations

from dlm.errors import DLMError
from dlm.session.handle import LockHandle
from dlm.session.requests import LockRequest


async def granted_to_query(asked: LockRequest[LockHandle]) -> LockHandle:
    """Wait for the lock as long as the daemon responds. Raises ``NotConnected`` if it is stopped or hangs."""
    try:
        await asked.held._session.answer(asked.reply)
    except DLMError:
        if not asked.reply.settled:  # a refusal is for ``granted``, which also ends the request
            raise
    return await asked.granted()
