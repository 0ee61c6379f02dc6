"""The clients' methods for lockspaces: separate sets of names, with owners and permissions like files."""

from __future__ import annotations

import copy
from typing import Any, Literal, TypeVar

from dlm.client.session.lock_client import LockClient
from dlm.client.session.requests import WhenNoQuorum
from dlm.errors import InvalidRequest, SpaceBusy
from dlm.protocol.arguments import MAX_DELAY_MS, PERMISSIONS, VALUE_LIMIT
from dlm.types.lockspaces import SpaceInfo
from vsync.flows.deadline import TRY_PATIENCE_S, Deadline

Answer = Literal["delivery", "stable"]
C = TypeVar("C", bound=LockClient[Any])


async def space(self: C, name: str, *, create: bool = True, no_quorum: WhenNoQuorum = "wait") -> C:
    """Return a client for a different lockspace that shares this client's session.

    Closing the returned client releases all locks that the session holds in that lockspace. The session and its
    other locks are not affected.

    Args:
        name: The name of the lockspace.
        create: Whether to create the lockspace, with permissions ``0o660``, if it does not exist.
        no_quorum: Whether to ``"wait"`` or ``"fail"`` if the node is not in the primary view.

    Raises:
        ~dlm.NoSuchSpace: The lockspace does not exist and ``create`` is false.
        ~dlm.PermissionDenied: The user may not open the lockspace.
        ~dlm.NoQuorum: The node is not in the primary view and ``no_quorum`` is ``"fail"``.
        ~dlm.NotConnected: The lockspace is new, and most disks have not stored it within five seconds.
    """
    view = copy.copy(self)
    opened = await self._attempt(
        lambda session: session.open_space(name, create, no_quorum), waits=no_quorum == "wait"
    )
    view._session = self._own_view(opened)
    view._space, view._create, view._root = name, create, False
    return view


async def create_space(
    self: LockClient[Any],
    name: str,
    *,
    permissions: int = PERMISSIONS,
    value_limit: int = VALUE_LIMIT,
    exclusive: bool = True,
    answer: Answer | None = None,
    lock_delay: float | None = None,
    fencing: bool | None = None,
    recovery: bool | None = None,
) -> SpaceInfo:
    """Create a lockspace that is owned by the caller's user and group.

    Options that are ``None`` take their values from the configuration. :doc:`/docs/lockspaces` and
    :doc:`/docs/failures` explain the options in detail.

    Args:
        name: The name of the lockspace, 1 to 64 bytes in UTF-8.
        permissions: Permission bits, as for ``chmod``. The default is ``0o660``. Opening a lockspace requires both
            read and write permission.
        value_limit: The maximum size of a value block in bytes, up to 64 KiB.
        exclusive: Whether it is an error if the lockspace already exists.
        answer: When a program is told of a grant. ``"stable"`` waits until all members have the request.
            ``"delivery"`` replies as soon as the program's own node has decided.
        lock_delay: How many seconds to wait before the locks of a failed node are granted again, up to one hour.
        fencing: Whether a failed node must be powered off (STONITH) before its locks are granted again.
        recovery: Whether an application must call :meth:`dlm.Client.recovered` before the locks of a failed node
            are granted again.

    Returns:
        A description of the new lockspace, or of the existing lockspace if ``exclusive`` is false. To acquire locks
        in it, call :meth:`dlm.Client.space`.

    Raises:
        ~dlm.SpaceExists: The lockspace already exists and ``exclusive`` is true.
        ~dlm.PermissionDenied: The user lacks permission for the lockspace.
        ~dlm.InvalidRequest: An argument is invalid, or there are too many lockspaces.
        ~dlm.NotConnected: The outcome may be unknown. Call :meth:`dlm.Client.spaces` to find out what happened.
    """
    args = {"permissions": permissions, "value_limit": value_limit, "exclusive": bool(exclusive)}
    args |= _options(answer, lock_delay, fencing, recovery)
    return SpaceInfo._from_row(await _change(self, "space_create", {"space": name, **args}))


async def set_space(
    self: LockClient[Any],
    name: str,
    *,
    answer: Answer | None = None,
    lock_delay: float | None = None,
    fencing: bool | None = None,
    recovery: bool | None = None,
) -> SpaceInfo:
    """Change the options of the lockspace ``name``.

    See :meth:`dlm.Client.create_space` for ``answer``, ``lock_delay``, ``fencing`` and ``recovery``. Options that
    are ``None`` keep their current values. All nodes apply the change at the same position in the order of events.
    Turning an option off frees the locks that were delayed only by that option. It never shortens a grace period.
    After :exc:`~dlm.NotConnected`, the change may or may not have taken effect.

    Users can change the lockspaces that they own, and root can change any lockspace. The daemon's user can also
    change the lockspace ``default``.

    Returns:
        A description of the changed lockspace.

    Raises:
        ~dlm.NoSuchSpace: The lockspace does not exist.
        ~dlm.PermissionDenied: The user may not change the lockspace.
        ~dlm.InvalidRequest: An option is invalid.
        ~dlm.NoQuorum: The node is not in the primary view.
    """
    args = _options(answer, lock_delay, fencing, recovery)
    return SpaceInfo._from_row(await _change(self, "space_set", {"space": name, **args}))


async def release_space(self: LockClient[Any], name: str, force: int = 0) -> None:
    """Release a lockspace, which removes it from the whole cluster.

    Users can release the lockspaces that they own, and root can release any lockspace except ``default``. Locks
    that are still held in the lockspace are lost with the reason ``released``, and waiting requests raise
    :exc:`~dlm.NoSuchSpace`.

    Args:
        name: The name of the lockspace.
        force: With 0, the lockspace must contain no locks, job records, counters or tooz groups, and must not be
            waiting for STONITH or recovery. With 1, only locks on this client's node prevent the release. With 2,
            those locks are ignored too. Both delete the job records, counters and tooz groups.

    Raises:
        ~dlm.SpaceBusy: The lockspace is in use, and ``force`` does not override that.
        ~dlm.NoSuchSpace: The lockspace does not exist.
        ~dlm.PermissionDenied: The user may not release the lockspace.
        ~dlm.NoQuorum: The node is not in the primary view.
        ~dlm.NotConnected: The outcome may be unknown. Call :meth:`dlm.Client.spaces` to find out what happened.
    """
    try:
        await _change(self, "space_release", {"space": name, "force": force})
    except SpaceBusy:
        # Other nodes take back the idle locks of shared names when somebody looks at them.
        if force or await self._call("ls", {"space": name, "limit": 1}):
            raise
        await _change(self, "space_release", {"space": name, "force": force})


async def spaces(self: LockClient[Any]) -> list[SpaceInfo]:
    """Return all lockspaces that this client's node knows of, sorted by name."""
    return [SpaceInfo._from_row(row) for row in await self._call("space_ls", {})]


async def _change(client: LockClient[Any], verb: str, args: dict[str, Any]) -> Any:
    """Send a change, which is not repeated. These calls have no timeout, so they do not wait long for bad disks."""
    return await client._attempt(
        lambda session: session.call(verb, args, b"", Deadline(TRY_PATIENCE_S)), repeat=False
    )


def _options(answer: Answer | None, delay: float | None, fencing: bool | None, recovery: bool | None) -> Any:
    """Return the arguments for options of a lockspace, without those that are ``None``."""
    said = {"answer": answer, "fencing": fencing, "recovery": recovery}
    delays = {} if delay is None else {"lock_delay_ms": _milliseconds(delay)}
    return {key: value for key, value in said.items() if value is not None} | delays


def _milliseconds(delay: float) -> int:
    if not hasattr(delay, "__float__"):
        raise TypeError(f"lock_delay must be a number of seconds, not {delay!r}")
    if not 0 <= delay <= MAX_DELAY_MS / 1000:
        limit = f"0 .. {MAX_DELAY_MS // 1000} seconds (lock_delay_ms 0 .. {MAX_DELAY_MS})"
        raise InvalidRequest(f"lock_delay must be {limit}, not {delay!r}")
    return round(delay * 1000)
