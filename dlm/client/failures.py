"""The clients' methods for node failures, and for applications that recover from them: docs/failures.md."""

from __future__ import annotations

import contextlib
import os
from typing import Any

from dlm.client.session.lock_client import LockClient
from dlm.client.session.session import Session
from dlm.errors import InvalidRequest, LockTimeout
from dlm.types.failures import FailureInfo, Recovery
from vsync.flows.deadline import Deadline, Timeout


async def failures(self: LockClient[Any]) -> list[FailureInfo]:
    """Return the node failures that currently delay grants.

    The list covers all lockspaces and reflects what this client's node knows. See :doc:`/docs/failures`.
    """
    return [FailureInfo._from_row(row) for row in await self._call("failures", {})]


async def recoveries(self: LockClient[Any]) -> list[Recovery]:
    """Return the node failures in this client's lockspace that await recovery by an application, oldest first."""
    return [Recovery._from_row(row) for row in await self._call("recoveries", {})]


async def next_recovery(self: LockClient[Any], timeout: Timeout = None) -> Recovery | None:
    """Wait for the next node failure that is ready for recovery.

    Only failures in this client's lockspace are reported, and each is returned once per session. Every waiting
    program on every node receives the failure, so the recovery must be safe to repeat. Call
    :meth:`dlm.Client.recovered` when the recovery is complete.

    Args:
        timeout: How many seconds to wait. ``None`` waits forever.

    Returns:
        The failure, or ``None`` if the timeout expired.

    Raises:
        ~dlm.NotConnected: The timeout expired while the daemon was unavailable.
    """
    deadline = Deadline(timeout)

    async def watch(session: Session) -> Recovery | None:
        await session.call("recover_watch", {"space": session.space})
        pushed = session.recoveries[session.space]
        while await session.driver.wait(lambda: pushed or session.closed, deadline.rest(), session.changed):
            with contextlib.suppress(IndexError):  # another thread was first
                return Recovery._from_row(pushed.pop(0))
            session.check_open()
        return None

    try:
        return await self._attempt(watch, deadline=deadline, waits=True)
    except LockTimeout as late:  # the lockspace could not be opened in time
        if late.reason == "no_daemon":
            raise
        return None


async def recovered(self: LockClient[Any], what: Recovery | int) -> None:
    """Report that the application has recovered from a node failure.

    The locks of the failed node can then be granted again. The call returns when all members have received the
    report.

    Args:
        what: The :class:`~dlm.Recovery` that is complete, or a node ID, which stands for all failures of that node
            in this client's lockspace.

    Raises:
        ~dlm.InvalidRequest: No such failure awaits recovery (code ``no_failure``), or the failed node may still
            hold locks (code ``early``).
        ~dlm.NoQuorum: The node is not in the primary view.
        ~dlm.NotConnected: The outcome is unknown. Call :meth:`dlm.Client.recoveries` later to find out whether the
            report arrived.
    """
    if isinstance(what, Recovery):
        args = {"space": what.space, "node": what.node, "position": what.position}
    else:
        args = {"node": what}
    await self._call("recovered", args, repeat=False)


async def purge(self: LockClient[Any], node: int | None = None, pid: int = 0) -> int | None:
    """Release the orphans that a process has left behind.

    An orphan is a persistent lock whose session has closed. On their own node, users can purge the orphans of their
    own processes and the orphans in lockspaces that they own. Root and the daemon's user can purge any orphan,
    including those on other nodes. The purge of another node waits for a quorum.

    Args:
        node: The ID of the node on which the process ran. ``None`` means this client's node.
        pid: The process ID, or 0 for all processes. Passing the caller's own process ID releases all locks of this
            client.

    Returns:
        The number of locks released, or ``None`` if ``node`` is a different node, which releases them later.

    Raises:
        ~dlm.PermissionDenied: The user may not purge these orphans.
        ~dlm.InvalidRequest: ``pid`` is a different process that is still connected, or a remote client passed its
            own process ID.
        ~dlm.NoQuorum: ``node`` is a different node, and this client's node has not yet received the lock table.
    """
    where = {} if node is None else {"node": node}

    async def check(session: Session) -> None:
        if session.channel.remote:
            raise InvalidRequest("a remote client cannot purge by its own process id; close the client instead")

    if pid == os.getpid():
        await self._attempt(check)
    purged: int | None = (await self._call("purge", {"pid": pid, **where}, repeat=False))["purged"]
    return purged
