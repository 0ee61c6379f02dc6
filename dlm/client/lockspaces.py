"""The clients' methods for lockspaces: separate sets of names, with owners and permissions like files."""

from __future__ import annotations

import copy
from typing import Any, Literal, TypeVar

from dlm.arguments import MAX_DELAY_MS, PERMISSIONS, VALUE_LIMIT
from dlm.errors import InvalidRequest, SpaceBusy
from dlm.session.lock_client import LockClient
from dlm.session.requests import WhenNoQuorum
from dlm.types.lockspaces import SpaceInfo

__all__ = ["create_space", "release_space", "set_space", "space", "spaces"]

Answer = Literal["delivery", "stable"]
C = TypeVar("C", bound=LockClient[Any])


async def space(self: C, name: str, *, create: bool = True, no_quorum: WhenNoQuorum = "wait") -> C:
    """Return a client for another lockspace that uses the same session.

    A missing lockspace is created with permissions 0660; with ``create=False`` it raises ``NoSuchSpace``.
    Closing the new client releases the locks that this session has in that lockspace, and nothing else.

    Raises ``PermissionDenied``, and ``NoQuorum`` if ``no_quorum="fail"``.
    """
    view = copy.copy(self)
    view._session = await self.attempt(lambda session: session.open_space(name, create, no_quorum))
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
    """Create a lockspace that belongs to the caller's user and group, and return it.

    If it exists this raises ``SpaceExists``; with ``exclusive=False`` the existing one is returned.
    ``value_limit`` is the length limit of its value blocks in bytes, at most 64 KiB. Options that are ``None``
    come from the node's configuration; ``lock_delay`` is in seconds, and ``fencing`` makes grants wait for STONITH
    of a failed node. docs/lockspaces.md explains them.

    Raises ``PermissionDenied``, and ``InvalidRequest`` for a wrong argument or too many lockspaces.
    """
    args = {"permissions": permissions, "value_limit": value_limit, "exclusive": bool(exclusive)}
    args |= _options(answer, lock_delay, fencing, recovery)
    return SpaceInfo.from_row(await self.call("space_create", {"space": name, **args}, repeat=False))


async def set_space(
    self: LockClient[Any],
    name: str,
    *,
    answer: Answer | None = None,
    lock_delay: float | None = None,
    fencing: bool | None = None,
    recovery: bool | None = None,
) -> SpaceInfo:
    """Change options of a lockspace, and return it. Those that are ``None`` stay; ``lock_delay`` is in seconds.

    Owners can change their own lockspaces, root all, and the daemon's user ``default``. All nodes make the
    change at the same position in the order. Locks that wait only for an option that is now off become free.

    Raises ``NoSuchSpace``, ``PermissionDenied``, and ``NoQuorum`` if the node is not in the primary component.
    """
    args = _options(answer, lock_delay, fencing, recovery)
    return SpaceInfo.from_row(await self.call("space_set", {"space": name, **args}, repeat=False))


async def release_space(self: LockClient[Any], name: str, force: int = 0) -> None:
    """Release a lockspace. Owners can release their own, root all but ``default``.

    With ``force=0`` it must have no locks, with ``force=1`` none of this node; ``force=2`` releases it in any
    case. Locks in it count as lost (``released``), and requests that wait in it raise ``NoSuchSpace``.

    Raises ``SpaceBusy``, ``NoSuchSpace``, ``PermissionDenied``, and ``NoQuorum`` if the node is not in the
    primary component.
    """
    try:
        await self.call("space_release", {"space": name, "force": force}, repeat=False)
    except SpaceBusy:
        # Other nodes take back the idle locks of shared names when somebody looks at them.
        if force or await self.call("ls", {"space": name, "limit": 1}):
            raise
        await self.call("space_release", {"space": name, "force": force}, repeat=False)


async def spaces(self: LockClient[Any]) -> list[SpaceInfo]:
    """Return all lockspaces, sorted by name, as this node knows them."""
    return [SpaceInfo.from_row(row) for row in await self.call("space_ls", {})]


def _options(answer: Answer | None, delay: float | None, fencing: bool | None, recovery: bool | None) -> Any:
    """Return the arguments for options of a lockspace, without those that are ``None``."""
    said = {"answer": answer, "fencing": fencing, "recovery": recovery}
    delays = {} if delay is None else {"lock_delay_ms": _milliseconds(delay)}
    return {key: value for key, value in said.items() if value is not None} | delays


def _milliseconds(delay: float) -> int:
    if not hasattr(delay, "__float__"):
        raise TypeError(f"lock_delay is a number of seconds, not {delay!r}")
    if not 0 <= delay <= MAX_DELAY_MS / 1000:
        limit = f"0 .. {MAX_DELAY_MS // 1000} seconds (lock_delay_ms 0 .. {MAX_DELAY_MS})"
        raise InvalidRequest(f"lock_delay must be {limit}, not {delay!r}")
    return round(delay * 1000)
