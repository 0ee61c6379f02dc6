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
from dlm.client.aio.workers import AsyncRegistration, AsyncRegistry, AsyncShard, AsyncShards

__all__ = [
    "AsyncBarrier", "AsyncClient", "AsyncCounter", "AsyncElection", "AsyncHeld", "AsyncHeldAll", "AsyncLock",
    "AsyncLockAll", "AsyncLoss", "AsyncPermit", "AsyncReentrantLock", "AsyncRegistration", "AsyncRegistry",
    "AsyncSemaphore", "AsyncShard", "AsyncShards", "AsyncTerm", "AsyncTermEnd", "CancelOnLost",
]  # fmt: skip
