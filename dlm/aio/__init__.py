"""Locks for asyncio; see docs/sessions.md."""

from dlm.aio.cancel import CancelOnLost
from dlm.aio.client import AsyncClient
from dlm.aio.held import AsyncHeld, AsyncHeldAll, AsyncLoss
from dlm.aio.lock import AsyncLock, AsyncLockAll, AsyncReentrantLock
from dlm.aio.recipes import (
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
