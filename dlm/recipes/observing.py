"""Reads and watches the lock table without a lock (docs/design/observing.md).

A node pushes differences, which the session's reader applies to a ``Mirror``. Each makes a new ``Picture``, so
other threads never see half a change, and a program that does not look costs no memory.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from dlm.client.session import refusals
from dlm.client.session.core.base_session import FORMER_DAEMON
from dlm.client.session.flows import Claims
from dlm.client.session.lock_client import LockClient
from dlm.client.session.session import Session
from dlm.errors import NotSupported
from dlm.types.status import HolderRow
from vsync.flows.deadline import FOREVER, GRACE_S, Deadline
from vsync.ipc.reply import Reply, Signal


async def read(session: Session, name: bytes, for_disks: Deadline | None = None) -> Any:
    """Return the node's reply to ``read``. With ``for_disks``, it is about the value of a pinned name."""
    limit = for_disks or FOREVER
    await session.wait_for_turn(name, FOREVER, limit)
    args = {"space": session.space, "name": name, "fact": for_disks is not None}
    return await session.answer(session.request("read", args, None, GRACE_S), name, limit, is_query=True)


def require_labels(session: Session) -> None:
    """Raise ``NotSupported`` if the daemon knows neither labels nor watches."""
    if session.has_former_daemon:
        text = f"registries and shards need release 0.8 on all nodes, but this daemon runs {FORMER_DAEMON}x"
        raise NotSupported(f"{text}: upgrade the cluster first", code="not_supported")


class Picture(NamedTuple):
    """The holders of a watched name at one position of the table."""

    holders: Mapping[int, HolderRow]  #: by fencing token
    waiting: int  #: requests for a permit


class Mirror:
    """One watch in one session. Only the session's reader changes it."""

    def __init__(self, session: Session) -> None:
        self.session, self.number = session, next(session.serials)
        self.picture: Picture | None = None
        self.is_cut_off = False  #: the node has no quorum, so the picture may be old
        self.has_ended = False  #: the node sends no more
        self.reply, self.changed = Reply(), Signal()
        self._incomplete: dict[int, HolderRow] = {}

    def begin(self, claims: Claims, name: bytes, has_permits: bool, no_quorum: str) -> None:
        """Send the request. It is answered after the first picture."""
        session = self.session
        require_labels(session)
        claims.append(self)
        session.mirrors[self.number] = self._on_push
        args = {"w": self.number, "space": session.space, "name": name, "permits": has_permits}
        session.request("watch", {**args, "no_quorum": no_quorum}, self.reply)

    def _on_push(self, data: Mapping[str, Any]) -> None:
        if "added" in data:
            self._take_page(data)
        else:
            self.is_cut_off, self.has_ended = "cut_off" in data, "ended" in data
        self.changed.notify()

    def _take_page(self, page: Mapping[str, Any]) -> None:
        if "whole" in page:
            self._incomplete = {}
        elif "removed" in page and self.picture is not None:
            self._incomplete = dict(self.picture.holders)
            for fence in page["removed"]:
                del self._incomplete[fence]
        self._incomplete.update([(row["fence"], row) for row in page["added"]])
        if "more" not in page:
            self.picture, self.is_cut_off = Picture(self._incomplete, page["waiting"]), False

    def _abandon(self) -> None:
        if self.session.mirrors.pop(self.number, None) is not None and not self.session.closed:
            self.session.post("unwatch", {"w": self.number})


async def picture_of(client: LockClient[Any], claims: Claims, name: bytes, has_permits: bool = False) -> Picture:
    """Return the current picture of a name. It is a query, so it waits only during a planned restart."""

    async def step(session: Session) -> Picture:
        claims._abandon()
        mirror = Mirror(session)
        mirror.begin(claims, name, has_permits, "fail")
        await session.answer(mirror.reply, name, FOREVER, is_query=True)
        claims._abandon()
        assert mirror.picture is not None
        return mirror.picture

    return await client._attempt(step, no_quorum="fail")


class Observer:
    """Follows a name through all sessions of a client, until its ``claims`` are abandoned."""

    def __init__(self, client: LockClient[Any], name: bytes, has_permits: bool = False) -> None:
        self.claims = Claims()
        self._client, self._name, self._has_permits = client, name, has_permits
        self._mirror: Mirror | None = None
        self._seen: Picture | None = None

    async def next(self) -> Picture:
        """Return a picture that this has not returned before. An outage only makes it wait."""
        while (picture := await self._client._attempt(self.next_in, waits=True)) is None:
            pass
        return picture

    async def next_in(self, session: Session, reports_outage: bool = False) -> Picture | None:
        """The same in one session. ``None`` means that the watch has to be opened again, or is ``cut_off``."""
        mirror = self._mirror
        if mirror is None or mirror.session.root is not session.root or mirror.has_ended or mirror.reply.error:
            self.claims._abandon()
            mirror = Mirror(session)
            mirror.begin(self.claims, self._name, self._has_permits, "wait")
            self._mirror = mirror

        def has_news() -> bool:
            is_new = mirror.picture is not None and mirror.picture is not self._seen
            is_over = mirror.has_ended or mirror.reply.error is not None or bool(session.closed)
            return is_new or is_over or (reports_outage and mirror.is_cut_off)

        await session.driver.wait(has_news, None, mirror.changed, mirror.reply, session.changed.of_all)
        if mirror.reply.error is not None:
            refusals.result(mirror.reply)
        session.check_open()
        if (picture := mirror.picture) is self._seen:
            return None
        self._seen = picture or self._seen
        return picture

    @property
    def is_cut_off(self) -> bool:
        """True while the node says that it has no quorum."""
        return self._mirror is not None and self._mirror.is_cut_off
