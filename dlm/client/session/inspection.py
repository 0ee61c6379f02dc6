"""The clients' methods that show locks, their history and what they wait for. They change nothing."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.lock_client import LockClient
from dlm.client.session.requests import LockRequest
from dlm.client.session.session import Session
from dlm.errors import InvalidRequest, NotHeld
from dlm.types.history import HeldAt, NameHistory
from dlm.types.locks import Flag, Holder, LockInfo, Mode, ShortRow, whole
from dlm.types.names import name_bytes
from dlm.types.recipe_names import recipe_of
from dlm.types.why import Why, Withheld
from vsync.flows.deadline import TRY_PATIENCE_S, Deadline
from vsync.ipc.reply import Reply

LS_PAGE = 10_000  #: names in one request
HISTORY_PAGE = 1000  #: events in one request; a node sends no more


async def show(self: LockClient[Any], name: str | bytes, *, fresh: bool = False) -> LockInfo | None:
    """Return the holders and waiters of a name across the cluster.

    Args:
        name: The name of the lock.
        fresh: Whether the result must include every grant that was made before the call. By default, the result may
            lack very recent changes on other nodes.

    Returns:
        The state of the name, or ``None`` if nobody holds it or waits for it. The queues (``holders``,
        ``converting`` and ``waiters``) are ``None`` if the only node that knows them cannot be queried. With
        ``fresh=True``, the queues are always present.

    Raises:
        ~dlm.NoQuorum: ``fresh`` is true and the node is not in the primary view.
    """
    key = name_bytes(name)
    try:
        info = LockInfo._from_row(await self._call("show_fresh" if fresh else "show", {"name": key}, key))
    except NotHeld:
        return None
    return await _completed(self, info, fresh)


async def ls(
    self: LockClient[Any], prefix: str | bytes = b"", limit: int | None = None, *, fresh: bool = False
) -> list[LockInfo]:
    """List the names that have locks in this client's lockspace.

    The list is not an atomic snapshot, because locks may change while it is being built.

    Args:
        prefix: List only names that start with this prefix.
        limit: The maximum number of names. By default, all are listed.
        fresh: See :meth:`dlm.Client.show`.

    Returns:
        The result of :meth:`dlm.Client.show` for each name, sorted by name.

    Raises:
        ~dlm.NoQuorum: ``fresh`` is true and the node is not in the primary view.
    """
    return list(map(whole, await find(self, prefix, limit, fresh, {})))


async def find(
    self: LockClient[Any], prefix: str | bytes, limit: int | None, fresh: bool, whose: Mapping[str, int]
) -> list[LockInfo | ShortRow]:
    """Return the rows of ``ls``. ``whose`` is empty, or selects by ``node`` and ``pid``; 0 is any."""
    found: list[LockInfo | ShortRow] = []
    after = b""
    selection = {**whose, "fresh": bool(fresh)} if whose or fresh else {}
    args: dict[str, Any] = {"prefix": name_bytes(prefix), **selection}
    pages = _Pages(self, "find" if selection else "ls")
    while limit is None or len(found) < limit:  # a long list comes in several replies
        rows = await pages.get({**args, "limit": LS_PAGE if limit is None else limit - len(found)})
        names = [name_bytes(row["name"]) if isinstance(row, dict) else row[0] for row in rows]
        page = {name: row for name, row in zip(names, rows, strict=True) if name > after}
        if not page:
            break
        after = args["after"] = max(page)
        if limit is None:
            await pages.ask_ahead({**args, "limit": LS_PAGE})
        for name in sorted(page):
            if not isinstance(row := page[name], dict):
                found.append(ShortRow(row))
            elif (info := await _completed(self, LockInfo._from_row(row), fresh)) and _is_of(info, whose):
                found.append(info)
    return found


class _Pages:
    """The requests of one list. The nodes make the next page while the client reads the last one."""

    def __init__(self, client: LockClient[Any], verb: str) -> None:
        self._client, self._verb = client, verb
        self._ahead: dict[Session, Reply] = {}
        self._form = {"short": True}

    async def ask_ahead(self, args: Mapping[str, Any]) -> None:
        """Send the request of the next ``get``."""

        async def ask(session: Session) -> None:
            self._ahead = {session: session.request(self._verb, {"space": session.space, **args, **self._form})}

        await self._client._attempt(ask)

    async def get(self, args: Mapping[str, Any]) -> Any:
        """Return the rows of a page. A new session asks again."""
        try:
            return await self._get({**args, **self._form})
        except InvalidRequest as error:
            if error.code != "unknown_argument":
                raise
        self._form = {}  # a daemon of 0.7.0 has no short rows
        return await self._get(args)

    async def _get(self, args: Mapping[str, Any]) -> Any:
        async def rows(session: Session) -> Any:
            if (reply := self._ahead.pop(session, None)) is not None:
                return await session.answer(reply)
            return await session.call(self._verb, {"space": session.space, **args})

        return await (self._client._attempt(rows) if self._ahead else self._client._call(self._verb, args))


def _is_of(info: LockInfo, whose: Mapping[str, int]) -> bool:
    """The node cannot select among the locks that ``_completed`` finds. It selects a gate by its permits."""
    if not whose or (info.state == "shared" and recipe_of(info.name, info.value, ())):
        return True
    locks = (*(info.holders or ()), *(info.converting or ()), *(info.waiters or ()))
    return not locks or any(whose["node"] in (0, one.node) and whose["pid"] in (0, one.pid) for one in locks)


async def waits(self: LockClient[Any], args: Mapping[str, Any]) -> dict[str, Any]:
    """Return the node's reply to ``waits``; docs/ipc.md has the arguments."""
    return dict(await self._call("waits", args))


async def _completed(self: LockClient[Any], info: LockInfo, fresh: bool) -> LockInfo | None:
    """Return ``None`` for a name without locks. Get the queues of a fresh answer whose master has not replied."""
    if info.holders is None:
        return await _show_under_lock(self, info.name) if fresh else info
    return info if info.holders or info.converting or info.waiters else None


async def _show_under_lock(self: LockClient[Any], name: bytes) -> LockInfo | None:
    """Get a fresh answer by an NL lock: that excludes nobody, and its grant brings the queues to this node."""
    claims = Claims()

    async def look(session: Session) -> LockInfo | None:
        own = LockHandle(session, name, Mode.NL)
        await LockRequest(claims, own, Deadline(TRY_PATIENCE_S), Flag.EXPEDITE, no_quorum="fail").granted()
        args = {"name": name, "space": session.space}
        while (info := LockInfo._from_row(await session.call("show", args, name))).holders is None:
            await own._convert(Mode.NL, TRY_PATIENCE_S)  # it is granted at the end of the handover
        others = tuple(one for one in info.holders if one.fence != own.fence)
        fences = [one.fence for one in (*others, *(info.converting or ()), *(info.waiters or ()))]
        return replace(info, holders=others, fence=max(fences)) if fences else None

    try:
        return await self._attempt(look)
    finally:
        claims._abandon()


async def holders(self: LockClient[Any], name: str | bytes, *, fresh: bool = False) -> tuple[Holder, ...] | None:
    """Return the holders of ``name``, in the order in which their locks were granted.

    A holder that is waiting for a conversion is listed by :meth:`dlm.Client.contenders` instead. See
    :meth:`dlm.Client.show` for ``fresh`` and the exceptions.

    Returns:
        The holders, or an empty tuple if there are none. ``None`` means that the only node that knows them cannot
        be queried, which never happens with ``fresh=True``.
    """
    info = await show(self, name, fresh=fresh)
    return () if info is None else info.holders


async def contenders(self: LockClient[Any], name: str | bytes, *, fresh: bool = False) -> tuple[Holder, ...] | None:
    """Return the requests that are waiting for ``name``, in queue order with conversions first.

    See :meth:`dlm.Client.show` for ``fresh`` and the exceptions.

    Returns:
        The waiting requests, or an empty tuple if there are none. ``None`` means that the only node that knows them
        cannot be queried, which never happens with ``fresh=True``.
    """
    info = await show(self, name, fresh=fresh)
    if info is None:
        return ()
    return None if info.waiters is None else (info.converting or ()) + info.waiters


async def locked(self: LockClient[Any], name: bytes) -> bool:
    """True if anybody holds ``name`` in a mode other than NL. The answer is fresh."""
    info = await show(self, name, fresh=True)
    return info is not None and info.mode not in (None, Mode.NL)


async def suspended(self: LockClient[Any], name: bytes) -> list[Holder]:
    """Return the locks on ``name`` that hinder nobody, and that their programs can still resume."""
    summary = await self._call("summary", {"name": name}, name)
    return list(map(Holder._from_row, summary.get("suspended", ())))


async def snapshot(self: LockClient[Any], *, fresh: bool = False) -> dict[bytes, LockInfo]:
    """Return a dictionary that maps each name with locks, as bytes, to its :class:`~dlm.LockInfo`.

    The contents are those of ``ls(fresh=fresh)``, so they are not read atomically. See :meth:`dlm.Client.ls`.
    """
    return {info.name: info for info in await ls(self, fresh=fresh)}


async def history(
    self: LockClient[Any], name: str | bytes, position: int | None = None, limit: int | None = None
) -> NameHistory:
    """Return the events that this client's node remembers for a name.

    See also :doc:`/docs/troubleshooting`.

    Args:
        name: The name of the lock.
        position: Omit events after this position in the cluster-wide order of events. ``None`` includes the latest
            events.
        limit: Return only this many of the latest events. By default, all are returned.
    """
    return NameHistory._from_answer(await events(self, name_bytes(name), position, limit))


async def events(self: LockClient[Any], name: bytes, position: int | None, limit: int | None) -> dict[str, Any]:
    """Return the node's reply to ``history``, joined from as many pages as are needed.

    A page can end only at a position. If one position has more events than a page, the earlier ones are out of
    reach. The history then begins there, and ``since`` and ``is_cut`` say so.
    """
    args: dict[str, Any] = {"name": name, "limit": HISTORY_PAGE if limit is None else min(limit, HISTORY_PAGE)}
    answer = dict(await self._call("history", args if position is None else {**args, "position": position}, name))
    found = page = list(answer["events"])
    while len(page) == HISTORY_PAGE and (limit is None or len(found) < limit):
        oldest = page[0]["position"]
        if oldest == page[-1]["position"]:
            answer["since"], answer["own_since"] = max(answer["since"], oldest), max(answer["own_since"], oldest)
            answer["is_cut"] = True
            break
        page = list((await self._call("history", {**args, "position": oldest}, name))["events"])
        found = page + [row for row in found if row["position"] > oldest]
    return {**answer, "events": found if limit is None else found[-limit:]}


async def held_at(self: LockClient[Any], name: str | bytes, position: int) -> HeldAt:
    """Return the holders of a name at an earlier point in the history of the lock table.

    Args:
        name: The name of the lock.
        position: A position in the cluster-wide order of events, as reported by :meth:`dlm.Client.history`.

    Raises:
        ~dlm.InvalidRequest: The node does not remember that position, or has not reached it yet (code
            ``position``).
    """
    key = name_bytes(name)
    args = {"name": key, "position": position}
    return HeldAt._from_answer(await self._call("held_at", args, key))


async def waiting(self: LockClient[Any]) -> list[Withheld]:
    """Return the reasons why the node is delaying replies in this lockspace, most important first.

    A missing quorum is one such reason. Conflicts with other locks are not included; :meth:`dlm.Client.why`
    explains those.
    """
    return [Withheld._from_row(row) for row in await self._call("waiting", {})]


async def why(self: LockClient[Any], name: str | bytes) -> Why:
    """Explain why requests for ``name`` are waiting.

    Returns:
        The waiting requests, the locks that block them, and what the owners of those locks are waiting for in turn.
        The result also includes the reasons from :meth:`dlm.Client.waiting`. Pass it to ``print()`` for a readable
        report.
    """
    key = name_bytes(name)
    return Why._from_answer(await self._call("why", {"name": key}, key))


class Summary:
    """What the session's node knows about one name. A recipe may ask often, because a long queue adds nothing."""

    def __init__(self, holders: tuple[Holder, ...] = (), waiting_sessions: int = 0, value: bytes = b"") -> None:
        self.holders = holders  #: except those in NL
        self.waiting_sessions, self.value = waiting_sessions, value


async def summary_of(session: Session, name: bytes, deadline: Deadline) -> Summary:
    """Return the summary of a name. It is empty if the daemon refuses, or does not reply before the deadline."""
    reply = session.request("summary", {"name": name, "space": session.space})
    await session.driver.wait(reply.done, deadline.rest(), reply)
    if row := reply.result:
        return Summary(tuple(map(Holder._from_row, row["holders"])), row["waiting_sessions"], row["value"])
    return Summary()
