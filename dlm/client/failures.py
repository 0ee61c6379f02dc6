"""The clients' methods for node failures, and for applications that recover from them: docs/failures.md."""

from __future__ import annotations

import contextlib
import os
from typing import Any

from dlm.errors import InvalidRequest
from dlm.session.deadline import Deadline, Timeout
from dlm.session.lock_client import LockClient
from dlm.session.session import Session
from dlm.types.failures import FailureInfo, Recovery

__all__ = ["failures", "next_recovery", "purge", "recovered", "recoveries"]


async def failures(self: LockClient[Any]) -> list[FailureInfo]:
    """Return the failures that grants wait for, in all lockspaces, as this node knows them."""
    return [FailureInfo.from_row(row) for row in await self.call("failures", {})]


async def recoveries(self: LockClient[Any]) -> list[Recovery]:
    """Return what an application has to recover from in this client's lockspace, oldest failure first."""
    return [Recovery.from_row(row) for row in await self.call("recoveries", {})]


async def next_recovery(self: LockClient[Any], timeout: Timeout = None) -> Recovery | None:
    """Wait for the next failure that is ready for recovery, and return it; ``None`` after ``timeout`` seconds.

    Only failures in this client's lockspace count, and each is returned once. Every program that waits gets it,
    at all nodes.
    """
    deadline = Deadline(timeout)

    async def watch(session: Session) -> Recovery | None:
        await session.call("recover_watch", {"space": session.space})
        pushed = session.recoveries[session.space]
        while await session.driver.wait(lambda: pushed or session.closed, deadline.rest(), session.changed):
            with contextlib.suppress(IndexError):  # another thread was first
                return Recovery.from_row(pushed.pop(0))
            session.check_open()
        return None

    return await self.attempt(watch)


async def recovered(self: LockClient[Any], what: Recovery | int) -> None:
    """Report that the application has recovered from a failure. Then others can get the locks of that node.

    ``what`` is the ``Recovery``, or the id of a node for all its failures in this client's lockspace. The
    method returns when all members know.

    Raises ``InvalidRequest`` with the code ``no_failure`` (nothing waits for that) or ``early``, ``NoQuorum``,
    and ``NotConnected`` if the outcome is not known: ``recoveries`` shows it later.
    """
    if isinstance(what, Recovery):
        args = {"space": what.space, "node": what.node, "position": what.position}
    else:
        args = {"node": what}
    await self.call("recovered", args, repeat=False)


async def purge(self: LockClient[Any], node: int | None = None, pid: int = 0) -> int | None:
    """Drop the orphans that process ``pid`` of node ``node`` has left: persistent locks without a session.

    ``pid=0`` drops those of all processes; the default node is this one. With the caller's own process id all
    locks of this client are dropped. Returns how many were dropped, or ``None`` for another node, which drops
    them later.

    Users can drop orphans of their own processes and those in their own lockspaces. Root and the daemon's user
    can drop all, also those of other nodes. Raises ``PermissionDenied``.
    """
    where = {} if node is None else {"node": node}

    async def check(session: Session) -> None:
        if session.channel.remote:
            raise InvalidRequest("a remote client's process id means another process at the node; close the client")

    if pid == os.getpid():
        await self.attempt(check)
    purged: int | None = (await self.call("purge", {"pid": pid, **where}, repeat=False))["purged"]
    return purged
