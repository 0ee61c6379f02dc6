"""Locks for asyncio; see docs/sessions.md."""

from dlm.client.aio.cancel import CancelOnLost
from dlm.client.aio.client import AsyncClient
from dlm.client.aio.held import AsyncHeld, AsyncHeldAll, AsyncLoss
from dlm.client.aio.lock import AsyncLock, AsyncLockAll, AsyncReentrantLock
from dlm.client.aio.recipes import (
    AsyncBarrier,
    AsyncCounter,
    AsyncElection,
    AsyncPermit,
    AsyncSemaphore,
    AsyncTerm,
    AsyncTermEnd,
)

__all__ = [
    "AsyncBarrier", "AsyncClient", "AsyncCounter", "AsyncElection", "AsyncHeld", "AsyncHeldAll", "AsyncLock",
    "AsyncLockAll", "AsyncLoss", "AsyncPermit", "AsyncReentrantLock", "AsyncSemaphore", "AsyncTerm",
    "AsyncTermEnd", "CancelOnLost",
]  # fmt: skip
