"""What the sessions of a client share: its options, its kept locks, its callbacks, and its end.

The program gets no new lock while it relies on one that has ended with a previous session.
"""

from __future__ import annotations

import array  # noqa: F401 - Python 3.15 would import it on connecting, when the packages may be out of reach
import contextlib
import itertools
import logging
import math
import os
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Literal

from dlm.client.session import refusals
from dlm.client.session.callbacks import HandleWatch
from dlm.client.session.core.lock_dialer import LockDialer
from dlm.client.session.core.lock_record import Record
from dlm.client.session.flows import LockDriver
from dlm.client.session.keeping.keeper import Keeper
from dlm.client.session.loss_log import LOCKS_LOG, SESSIONS_LOG, LossLog, is_enabled
from dlm.client.session.session import Session
from dlm.client.session.time_options import Keep, checked_keep
from dlm.errors import ConfigError, NotConnected
from dlm.protocol.keep_secrets import SECRET_BYTES
from vsync.flows.deadline import GRACE_S, Timeout, checked_timeout
from vsync.flows.flow import Flow
from vsync.flows.janitor import Note
from vsync.flows.server_exit import ServerStart
from vsync.helpers.forked import close_in_child
from vsync.ipc.portability import require_gil

if TYPE_CHECKING:
    from dlm.client.session.owners.surroundings import ClientBlock
    from dlm.client.session.reporting import Observer
    from dlm.types.locks import LockReport
    from vsync.ipc.channel import Channel

Dropped = Literal["keep", "release"]

FLUSH_S = 1.0  #: how long closing waits until the daemon has read the last requests


class Users:
    """All clients of one connection refer to this, and nothing else does. So it ends with the last of them."""


class _Unused(Note):
    """Refers to the ``Users`` of a connection."""

    connection: Connection

    def sweep(self) -> None:
        """Close the connection as soon as it holds nothing. Callbacks for its state keep it open."""
        connection = self.connection

        def close_if_empty() -> float | None:
            session, keeper = connection.session, connection.keeper
            if connection.closed or connection.on_state or session is None or session.foreign:
                return None
            has_handles = (session.registered or session.mirrors) and not session.closed
            if has_handles or keeper.locks or keeper.releasing:
                return GRACE_S
            connection.watch.driver.spawn(connection.close)
            return None

        if not connection.closed:
            connection.watch.driver.worker("dlm-closer", close_if_empty)()


class Connection(LockDialer[Session]):
    """That of a client and of its views. ``dlm.Client`` explains the options."""

    def __init__(
        self,
        new_driver: Callable[[], LockDriver],
        new_channel: Callable[[], Flow[Channel]],
        patience: Timeout,
        reconnect: bool,
        dropped: Dropped,
        keep: Keep = None,
    ) -> None:
        if dropped not in ("keep", "release"):
            raise ConfigError(f"dropped must be 'keep' or 'release', not {dropped!r}")
        with refusals.connecting():
            require_gil()
        super().__init__(new_channel, reconnect)
        seconds = checked_timeout(patience)
        #: In seconds. With ``None``, the kind of call decides; see ``LockClient._attempt``.
        self.patience = math.inf if seconds is None and patience is not None else seconds
        self.keep = checked_keep(keep)
        self.dropped = dropped
        self.owns_channel = True  #: else the program has given it one
        self.random_bytes: Callable[[int], bytes] = os.urandom  #: for secrets; only the simulator replaces it
        self.reads_marks = True  #: else a break of one lock holds back the lease of the whole session
        self.client_key = object()  #: the same for the connections that a client has in several event loops
        #: What gets the report of each lock, in all those connections. While it is empty, no lock is timed.
        #: A callback's key is its id, and that of the log at DEBUG is ``None``.
        self.observers: dict[object, Callable[[LockReport], object]] = {}
        #: The connections of its dictionaries, in all event loops, each with the ``Loan`` of its client, if any.
        self.dictionaries: weakref.WeakKeyDictionary[Any, object] = weakref.WeakKeyDictionary()
        self._new_driver = new_driver
        self._users: Callable[[], Users | None] = lambda: None
        self._reset()
        close_in_child(self._reset)

    def _reset(self) -> None:
        super()._reset()
        self.serials = itertools.count(1)  #: the numbers of locks
        self.keeper = Keeper(self, self.random_bytes(SECRET_BYTES))
        self.losses = LossLog(lambda: self.clock_us())
        self.observer: Observer | None = None  #: see ``observe``
        self.keeper.on_poll = self.follow_levels
        self.pollers: set[object] = set()  #: the calls that wait for a suspended lock
        #: By owner: what has to be done when the node of a test cluster has moved its clock.
        self.on_clock: dict[object, Callable[[], object]] = {}
        self.server_start = ServerStart(NotConnected)
        #: For each open ``with client`` block, the locks that were requested in it, by number.
        self.block_records: dict[ClientBlock, dict[int, Record]] = {}
        self.client_blocks: dict[str | None, Any] = {}  #: see ``LockClient._client_blocks``
        self._watches: list[HandleWatch] = []
        self._unused: _Unused | None = None

    def users(self) -> Users:
        """Return what a client has to refer to for as long as it may use this connection."""
        users = self._users() or Users()
        self._users = weakref.ref(users)
        return users

    @property
    def watch(self) -> HandleWatch:
        """Makes the callbacks. It is made at the first use, with its driver; the first of two counts."""
        if not self._watches:
            self._watches.append(HandleWatch(self, self._new_driver()))
        return self._watches[0]

    @property
    def background(self) -> LockDriver:
        return self.watch.driver

    def driver(self) -> LockDriver:
        """Return the driver for a call that begins. A session ends if its event loop has."""
        watches = self._watches
        if (driver := (watches[0] if watches else self.watch).driver).usable():
            return driver
        former = self.former
        self.end_without_loop()
        self._reset()
        self.former = former
        return self.watch.driver

    def notice(self) -> None:
        for watch in self._watches[:1]:
            watch.notice()

    def observe(self) -> Observer:
        """Return the observer. It is imported at the first use, so that other programs start no slower."""
        if self.observer is None:
            from dlm.client.session.reporting import Observer

            new = Observer(self)
            self.observer = self.observer or new  # in one step
            if self.observer is new and (session := self.session) is not None and not session.closed:
                new.opened(session)
        return self.observer

    def follow_levels(self) -> None:
        """Notice that the program has changed the levels of its loggers."""
        if (
            self.observer
            or self.observers
            or is_enabled(LOCKS_LOG, logging.INFO)
            or is_enabled(SESSIONS_LOG, logging.INFO)
        ):
            with contextlib.suppress(ImportError):  # a program that has lost access to its packages still locks
                self.observe().follow_levels()

    def _new_session(self, channel: Channel) -> Session:
        self.follow_levels()
        session = Session(self, channel)
        if self.observer is not None:
            self.observer.opened(session)
        return session

    def _begin(self, channel: Channel) -> None:
        super()._begin(channel)
        if self._unused is None and self.owns_channel and isinstance(self._users, weakref.ref):
            users = self._users() or Users()  # a cancelled caller may have dropped the client during the attempt
            self._unused = _Unused(users, self.watch.driver.later)
            self._unused.connection = self

    def _news(self, session: Session) -> None:
        self.keeper.news(session)

    def close_dictionaries(self, loan: object = None) -> None:
        """The program closes the client. One that it only drops leaves its dictionaries open."""
        for reference in self.dictionaries.keyrefs():  # a copy, because other threads may add one
            if (connection := reference()) is not None and loan in (None, self.dictionaries.get(connection)):
                connection.close_soon()

    def reopen(self) -> None:
        """Undo ``close``: the next call opens a session."""
        self.closed = False
        self.former.clear()
        try:
            self.driver()  # in the same event loop an attempt to connect may still be under way
        except RuntimeError:  # it was closed in another one, which goes on
            self._reset()

    # -- ending

    def ended(self, session: Session) -> None:
        """Note the end of a session."""
        if self.observer is not None:
            self.observer.closed(session)
        if self.is_embedded:
            self.keeper.end_with_node(session.closed or "daemon_gone")
        elif self.keeper.locks:
            self.keeper.news(session)
        if session.closed == "daemon_gone" and self.on_state:
            self.watch.states.append(("offline", "daemon_gone"))

    def end_without_loop(self) -> None:
        """End all handles and the session without waiting, because their event loop does not run."""
        self.keeper.end_all("session_closed")
        if (session := self.session) is None:
            return
        if not session.closed:
            self.former.add(session)
            session.end_all("session_closed")
            if self.moves:
                with contextlib.suppress(RuntimeError):  # a full socket would need the event loop
                    session.post("farewell", {})
        session.channel.close()

    def untold(self, xid: int, owner: int) -> list[Record]:
        """Return the lost locks of former sessions on which this transaction, thread or task still relies."""
        found: list[Record] = []
        for session in self.former.copy():
            for record in session.registered.copy().values():
                if record.relied_on and not record.told:
                    break
            else:
                self.former.discard(session)
            found += [
                record
                for record in session.records_of(xid, owner)
                if record.relied_on and not record.told and not self.keeper.still_holds(record)
            ]
        return found

    async def close(self) -> None:
        """End all handles, then the channel. For the daemon its end means that the client is dead."""
        try:
            await self.keeper.settle()
        finally:
            await self._close_now()

    async def _close_now(self) -> None:
        self.closed = True
        self._no_longer_offline.notify()
        session = self.session
        if session is not None and not session.foreign:
            try:
                farewell = bool(self.keeper.locks or session.seed)
                self.keeper.end_all("session_closed")
                session.end_all("session_closed")
                if farewell:
                    session.post("farewell", {})
                await session.channel.flushed(FLUSH_S)
            finally:
                session.channel.close()
        self.notice()
        self.losses.write()
        if self.observer is not None:
            await self.observer.journal.flush()
