"""The sessions of a client and its replicas, for threads and for asyncio alike.

A call that finds the session closed opens the next one. Nothing moves there by itself: groups, watches and views
report the end of their session, a request is never repeated, and each replica joins its group again.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from vsync.client.cluster_views import ClusterViews
from vsync.client.membership import Membership
from vsync.client.send_buffer import SendBuffer
from vsync.client.session_groups import SessionGroups, join_timed_out
from vsync.client.watch import Watching
from vsync.errors import ForkedProcess, NotConnected, VsyncError
from vsync.flows.deadline import FOREVER, Deadline
from vsync.flows.dialer import Dialer
from vsync.flows.flow import Driver
from vsync.flows.server_exit import block_unless_exiting, server_is_exiting, wait_unless_exiting
from vsync.helpers.forked import close_in_child
from vsync.helpers.timeouts import countdown
from vsync.helpers.url import check_options, parse
from vsync.ipc import restart_note
from vsync.ipc.channel import CLOSED_BY_PROGRAM, Channel
from vsync.ipc.reply import Reply, Signal
from vsync.ipc.socket_channel import url_of

M = TypeVar("M", bound=Membership)
W = TypeVar("W", bound=Watching)


class Session(SessionGroups):
    """One channel, with its groups, watches and views."""

    phase, keep_us = "", 0  # only the lock service announces a stop; the restart note serves instead

    def __init__(self, channel: Channel, ended: Callable[[], None]) -> None:
        super().__init__(channel, ended)
        self.views = ClusterViews(channel, ended)
        self.lease = channel.lease_deadline

    @property
    def farewell(self) -> str:
        """Why the channel has closed."""
        return self.channel.end_reason or ""

    @property
    def closed(self) -> str | None:
        """The reason if the session has closed."""
        if (reason := self.channel.end_reason) is None:
            return None
        return "session_closed" if reason == CLOSED_BY_PROGRAM else "daemon_gone"

    @property
    def foreign(self) -> bool:
        """True in a child of the process that opened the session."""
        return self.views.forked

    def check_open(self) -> None:
        """Raise ``NotConnected`` if the session has closed."""
        if self.closed:
            raise NotConnected(self.farewell)

    def is_used(self) -> bool:
        """True if a group, a watch or an iterator over views still needs it."""
        return not self.closed and bool(self._all() or self.views.is_followed)


class Users:
    """A client and its running replicas refer to this, and nothing else does."""


class Connection(Dialer[Session]):
    """``node`` is a URL, an embedded node, or a channel that is to be the only session.

    Subclasses have the driver, and make the single attempts.
    """

    blocks = False  #: as the driver's
    patience: float | None = None  #: seconds for which calls wait for the daemon, instead of the usual rule

    def __init__(self, node: Any, name: str | None, reconnect: bool = True) -> None:
        super().__init__(self._new_channel, reconnect and not isinstance(node, Channel))
        self.name, self._named = name, node
        self.on_ended: Callable[[], None] = self._close_if_unused  #: a group, a watch or an iterator is done
        self.lends_channel = isinstance(node, Channel)  #: the program may use the channel without the client
        self._users: Callable[[], Users | None] = lambda: None
        self._is_dropped = False
        self._cluster: object = None
        self.first_node: object = None  #: the name of the remote node that had the first session
        self._aim()
        self._reset()
        close_in_child(self._reset)
        if isinstance(node, Channel):
            self._begin(node)

    def _reset(self) -> None:
        super()._reset()
        self.changed = Signal()  #: a session has begun, or none will. ``redial`` continues while it has listeners
        self._drivers: list[Driver] = []
        self._redialing = threading.Lock()
        self._former_buffers: list[SendBuffer] = []  #: of previous sessions, with a loss that no call has reported

    def _aim(self) -> None:
        named = self._named
        self.attach(url_of(named) if named is None or isinstance(named, str | os.PathLike) else named)

    def _new_driver(self) -> Driver:
        raise NotImplementedError

    async def _connect(self, target: Any) -> Channel:
        """Make one attempt to open a session with a URL or an embedded node."""
        raise NotImplementedError

    def driver(self) -> Driver:
        """It is made at the first use; the first of two counts."""
        if not self._drivers:
            self._drivers.append(self._new_driver())
        return self._drivers[0]

    @property
    def background(self) -> Driver:
        return self.driver()

    def notice(self) -> None:
        """It has no callbacks for its state."""

    async def _new_channel(self) -> Channel:
        if self.session is None:
            self._aim()  # $VSYNC_URL may have been set since the client was created
        url = self.target if isinstance(self.target, str) else None
        try:
            check_options(url or "")
            channel = await self._connect(self.target)
        except NotConnected as error:
            raise self.own_error(error, url) from error
        if self.session is not None and (cluster := channel.welcome["cluster"]) != self._cluster:
            channel.close()
            raise self.not_connected(f"the daemon now belongs to the cluster {cluster!r}, not to {self._cluster!r}")
        return channel

    def own_error(self, error: NotConnected, url: str | None = None) -> Exception:
        """Return a copy of an error, with the class that the program expects of its library."""
        if isinstance(error, ForkedProcess):
            return self.forked_process(str(error))
        return self.not_connected(str(error), url=url or error.url)

    def _new_session(self, channel: Channel) -> Session:
        self._cluster, self._noted_until = channel.welcome.get("cluster"), 0
        if self.session is None and channel.remote:
            self.first_node = channel.welcome["node"]["name"]
        return Session(channel, lambda: self.on_ended())

    def _retire(self, session: Session) -> None:
        buffers = dict.fromkeys([*self._former_buffers, *session.send_buffers()])
        self._former_buffers = [buffer for buffer in buffers if not buffer.is_idle() or buffer.dropped]

    def _news(self, session: Session) -> None:
        self._close_if_unused()
        self.changed.notify()

    # -- for calls

    async def open(self, deadline: Deadline) -> Session:
        if (session := self.session) is not None:
            session.channel._check_fork()
            if not session.closed:
                return session
        if self.closed:
            raise self.not_connected(CLOSED_BY_PROGRAM)
        if session is not None and not self.reconnect:
            session.check_open()
        return await super().open(deadline)

    async def reach(self, deadline: Deadline = FOREVER, waits: bool = False) -> Session:
        """Return a session. Wait for it during a planned restart, and with ``waits`` during any outage."""
        patience = Deadline(self.patience or 0)
        while True:
            try:
                return await self.open(deadline)
            except NotConnected as error:
                if deadline.over or not self.may_wait(error, waits, patience):
                    raise
            await self.pause(deadline, patience)

    def may_wait(self, error: NotConnected, waits: bool, patience: Deadline) -> bool:
        """True if a call should try again after this error."""
        if self.closed or isinstance(error, ForkedProcess) or server_is_exiting():
            return False
        if self.session is not None and self.has_stopped():
            return False
        if self.patience is not None:
            return not patience.over
        try:
            parse(error.url or "")
        except VsyncError:
            if error.url:
                return False  # no daemon can ever have this address
        return self.follows_restart() or self.restart_wait_s() > 0 or (waits and self.may_get_daemon())

    async def _wait_for(self, channel: Channel, reply: Reply, timeout: float | None) -> bool:
        def suspend(seconds: float | None) -> Awaitable[bool]:
            return self.driver().wait(reply.done, seconds, reply)

        if self.blocks:  # unlike the driver's wait, that of the channel works in the reader thread
            return block_unless_exiting(partial(channel.wait_for, reply), timeout, self.not_connected)
        return await wait_unless_exiting(suspend, timeout, self.not_connected)

    async def join(
        self, kind: type[M], group: str, data: bytes | str | None, permissions: int | None, receive: bool = True,
        timeout: float | None = None,
    ) -> M:  # fmt: skip
        """Join a group. A join that times out, or is interrupted or cancelled, is undone."""
        rest = countdown(timeout)
        session = await self.reach(Deadline(rest()))
        joined = session.new_group(kind, group, receive)
        channel, reply, request, is_sent = session.channel, Reply(), None, False
        try:
            gone = session.pending_leave(group)
            if gone is not None and not await self._wait_for(channel, gone, rest()):
                raise join_timed_out(group, timeout)
            request = session.join(joined, data, permissions)
            channel.request("group", *request, reply.settle)
            is_sent = True
            if not await self._wait_for(channel, reply, rest()):
                raise join_timed_out(group, timeout)
            if reply.error is not None:
                raise reply.error
        except BaseException:
            if request is None or reply.error is not None:
                session.forget(joined)
            else:
                session.undo_join(joined, reply, None if is_sent else request)
            raise
        return joined

    async def watch(self, kind: type[W], group: str) -> W:
        """Begin to follow the views of a group."""
        session, reply = await self.reach(), Reply()
        watch, request = session.watch(kind, group)
        try:
            session.channel.request("group", *request, reply.settle)
            await self._wait_for(session.channel, reply, None)
            if reply.error is not None:
                raise reply.error
        except BaseException:
            watch.close()
            raise
        return watch

    # -- for replicas

    async def join_patiently(self, kind: type[M], group: str, data: bytes, permissions: int | None) -> M:
        """Join a group, and wait for the daemon as a lock does. The end of a session undoes its join."""
        while True:
            session = await self.reach(waits=True)
            try:
                return await self.join(kind, group, data, permissions)
            except NotConnected as error:
                if not (session.closed and self.may_wait(error, True, Deadline(self.patience or 0))):
                    raise self.own_error(error) from None
            await self.pause(FOREVER, FOREVER)

    def redial(self) -> Session | None:
        """Return the open session, or begin to open one in the background. Listen to ``changed`` first."""
        if (session := self.session) is not None and not session.closed:
            return session
        if not self._redialing.locked():
            self.background.spawn(self._redial)
        return None

    async def _redial(self) -> None:
        def is_over() -> bool:
            return not self.changed.listeners or self.state()[0] != "offline" or self.has_stopped()

        if self._redialing.acquire(blocking=False):
            try:
                while not await self.background.wait(is_over, self.pause_s(), self._no_longer_offline):
                    await self._dial()
            finally:
                self._redialing.release()
            if self.has_stopped():
                self.changed.notify()

    def stop_awaiting(self, listener: Callable[[], object]) -> None:
        """A listener of ``changed`` no longer needs a session."""
        self.changed.listeners.discard(listener)
        if not self.changed.listeners:
            self._no_longer_offline.notify()

    @property
    def failure(self) -> str:
        """Why the last attempt has failed, or an empty string."""
        return str(self._failure or "")

    def has_stopped(self) -> bool:
        """True if there will never be another session. A daemon may always come back."""
        return not self.reconnect or (self._node_runs is not None and not self._node_runs())

    def was_stopped(self) -> bool:
        """True if the program has stopped its embedded node, which has not failed."""
        return self.reconnect and self.has_stopped() and getattr(self.target, "failure", None) is None

    def restart_wait_s(self) -> float:
        """Return the rest of the keep time if a local daemon has stopped for a restart, or else 0."""
        return restart_note.remaining_us(self._socket) / 1e6 if self._socket else 0

    # -- closing

    def send_buffers(self) -> list[SendBuffer]:
        """Return those that closing must finish. The previous ones come last, because they raise."""
        return [*(self.session.send_buffers() if self.session else ()), *self._former_buffers]

    def users(self) -> Users:
        """Return what to refer to for as long as this connection may be needed. Without users, it closes."""
        if (users := self._users()) is None:
            users = Users()
            self._users = weakref.ref(users)
            self.when_dropped(users, Connection._drop)
        return users

    def when_dropped(self, user: object, action: Callable[[Connection], None]) -> None:
        """Let the driver call ``action`` after ``user`` has been collected, which can happen in any thread."""
        connection = weakref.ref(self)  # an open channel keeps its connection alive, and nothing else needs to

        def pass_on() -> None:
            if (alive := connection()) is not None and alive._drivers:
                alive._drivers[0].later(partial(action, alive))

        weakref.finalize(user, pass_on).atexit = False

    def _drop(self) -> None:
        self._is_dropped = True
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if self._is_dropped and not self.lends_channel and not (self.session and self.session.is_used()):
            self.close_now()

    async def close(self) -> None:
        self.close_now()

    def close_now(self) -> None:
        """Close the session, and open no other. A signal handler may call this."""
        self.closed = True
        if self.session is not None:
            self.session.channel.close()
        self._no_longer_offline.notify()
        self.changed.notify()

    def close_soon(self) -> None:
        """As ``close_now``, for a caller that may be outside the connection's event loop."""
        self.closed = True
        for driver in self._drivers[:1]:
            driver.call_soon(self.close_now)
