"""``dlm.AsyncClient``: a session with a node, and the locks it takes, for the tasks of an event loop.

::

    locks = dlm.AsyncClient()
    async with locks.lock("reports/nightly", timeout=10, cancel_on_lost=True) as held:
        await publish(fence=held.fence)

It has the methods of ``dlm.Client``, as coroutines. Only a remote client starts threads, for its TLS connection.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, Self

from dlm.client import dictionaries, lockspaces, pickling
from dlm.client import failures as node_failures
from dlm.client.aio.connections import Connections, LoopConnection
from dlm.client.aio.driver import LoopLockDriver
from dlm.client.aio.held import AsyncHeld, AsyncHeldAll, OnLost
from dlm.client.aio.lock import AsyncLock, AsyncLockAll, AsyncReentrantLock
from dlm.client.aio.recipes import AsyncBarrier, AsyncCounter, AsyncElection, AsyncSemaphore
from dlm.client.aio.workers import AsyncRegistry, AsyncShards
from dlm.client.base import ClientBase
from dlm.client.session import inspection, refusals
from dlm.client.session.connection import Connection, Dropped
from dlm.client.session.flows import async_call
from dlm.client.session.handle_group import NameAndMode, merged
from dlm.client.session.requests import WhenNoQuorum
from dlm.client.session.session import Session
from dlm.client.session.time_options import Keep
from dlm.errors import NoQuorum, NotConnected
from dlm.recipes import Recipes, by_name, once
from dlm.types.locks import Mode
from vsync.client.statements import ForTasks
from vsync.flows.deadline import Timeout
from vsync.helpers.clock import boot_us
from vsync.ipc import aio
from vsync.ipc.channel import Channel
from vsync.ipc.socket_channel import url_of

if TYPE_CHECKING:
    from dlm.client.aio.dictionary import AsyncReplicatedDict


class HasAsyncChannel(Protocol):
    """What an ``AsyncClient`` needs of a ``vsync.Node``."""

    async def _async_channel(self, name: str = ...) -> Channel:
        """Open a new session with the node, for the running event loop."""
        ...


class AsyncClient(ClientBase[AsyncHeld, AsyncHeldAll], ForTasks):
    """An asyncio client that acquires locks through a connection to a node.

    It has the methods of :class:`~dlm.Client`, for use with ``await``, ``async with`` and ``async for``. Any number
    of event loops and threads can share one client. Each loop gets its own session at its first call, and the
    session is closed with the loop. See :doc:`/docs/sessions`.

    ``async with`` opens the session of the running loop. During an outage it enters the block without a session, so
    that a service can start, and the calls in the block wait for the daemon. Like ``with`` on a
    :class:`~dlm.Client`, it releases the locks that were acquired in the block, and never closes the client.

    Handles belong to their loop. A lock that is still held when its loop closes is lost when a
    new loop uses the client. If a lock is released while its daemon restarts, ``asyncio.run`` waits for the
    release, for at most the keep time. A plain ``loop.close()`` cannot wait, so the lock stays blocked for that
    time.

    Example::

        import asyncio
        import dlm

        async def main():
            locks = dlm.AsyncClient()
            async with locks.lock("reports/nightly", timeout=10, cancel_on_lost=True) as held:
                await asyncio.sleep(0.1)  # cancelled if the lock is lost
                print("published with fencing token", held.fence)

        asyncio.run(main())
    """

    _handle_class = AsyncHeld
    _multilock = AsyncLockAll

    def __init__(
        self,
        url: HasAsyncChannel | str | os.PathLike[str] | None = None,
        *,
        space: str = "default",
        create: bool = True,
        name: str | None = None,
        patience: Timeout = None,
        reconnect: bool = True,
        dropped: Dropped = "keep",
        keep: Keep = None,
    ) -> None:
        """Create a client that connects on first use, so it is safe to create at import time.

        See :class:`~dlm.Client` for ``space``, ``create``, ``name``, ``patience``, ``reconnect``, ``dropped`` and
        ``keep``.

        Args:
            url: The URL of the daemon, as for :class:`~dlm.Client`, or a :class:`vsync.Node` that is embedded in
                this process.

        Raises:
            ~dlm.ConfigError: ``dropped`` is invalid.
        """

        async def channel() -> Channel:
            if url is None or isinstance(url, str | os.PathLike):
                with refusals.connecting(url_of(url)):
                    return await aio.connect(url, name)
            with refusals.connecting():
                return await (url._async_channel() if name is None else url._async_channel(name))

        connection = LoopConnection(LoopLockDriver, channel, patience, reconnect, dropped, keep)
        connection.attach(url)
        super().__init__(connection, space, create)
        self._note_origin(url, name)

    @classmethod
    def _over(
        cls, channel: Channel, *, space: str = "default", create: bool = True, clock_us: Callable[[], int] = boot_us
    ) -> Self:
        """Return a client that uses a channel of the running loop; ``clock_us`` is the clock of the lease."""
        return cls(space=space, create=create, reconnect=False)._use(channel, clock_us)

    # -- taking locks

    def lock(
        self,
        name: str | bytes,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        *,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: OnLost | None = None,
        cancel_on_lost: bool = False,
        xid: int | None = None,
        reentrant: bool = False,
        cache: bool | None = None,
        keep: Keep = None,
        max_hold: Timeout = None,
    ) -> AsyncLock:
        """Return a reusable lock object for use in an ``async with`` statement.

        Entering the block acquires the lock and yields an :class:`~dlm.AsyncHeld`. See :meth:`dlm.Client.lock` for
        the exceptions, and for ``name``, ``mode``, ``timeout``, ``no_quorum``, ``on_lost``, ``xid``, ``cache``,
        ``keep`` and ``max_hold``.

        Args:
            cancel_on_lost: Whether to cancel the task in the block when the lock is lost or suspended. The block
                then raises :exc:`~dlm.LockLost`, in the same way that ``asyncio.timeout()`` raises
                ``TimeoutError``. This applies only to ``async with``, not to ``acquire()``.
            reentrant: Whether the task that holds the lock may acquire it again. Use this only for calls that are
                nested inside the holder's block.

        Returns:
            An :class:`~dlm.AsyncLock`, or an :class:`~dlm.AsyncReentrantLock` if ``reentrant`` is true.
        """
        kind = AsyncReentrantLock if reentrant else AsyncLock
        lock = kind(self, name, mode, timeout, no_quorum, on_lost, xid, cache, keep, max_hold)
        return lock._cancelling(cancel_on_lost)

    def exclusive(
        self, name: str | bytes, timeout: Timeout = None, *, no_quorum: WhenNoQuorum = "wait",
        on_lost: OnLost | None = None, cancel_on_lost: bool = False, xid: int | None = None,
        reentrant: bool = False, cache: bool | None = None, keep: Keep = None, max_hold: Timeout = None,
    ) -> AsyncLock:  # fmt: skip
        """Return a lock object for an exclusive lock, which excludes all other readers and writers.

        This is shorthand for :meth:`dlm.AsyncClient.lock` with ``mode=Mode.EX``.
        """
        return self.lock(
            name, Mode.EX, timeout, no_quorum=no_quorum, on_lost=on_lost, cancel_on_lost=cancel_on_lost, xid=xid,
            reentrant=reentrant, cache=cache, keep=keep, max_hold=max_hold,
        )  # fmt: skip

    def shared(
        self, name: str | bytes, timeout: Timeout = None, *, no_quorum: WhenNoQuorum = "wait",
        on_lost: OnLost | None = None, cancel_on_lost: bool = False, xid: int | None = None,
        reentrant: bool = False, cache: bool | None = None, keep: Keep = None, max_hold: Timeout = None,
    ) -> AsyncLock:  # fmt: skip
        """Return a lock object for a shared lock, which several readers can hold simultaneously.

        This is shorthand for :meth:`dlm.AsyncClient.lock` with ``mode=Mode.PR``.
        """
        return self.lock(
            name, Mode.PR, timeout, no_quorum=no_quorum, on_lost=on_lost, cancel_on_lost=cancel_on_lost, xid=xid,
            reentrant=reentrant, cache=cache, keep=keep, max_hold=max_hold,
        )  # fmt: skip

    def all(
        self,
        *names: NameAndMode,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: Callable[[AsyncHeldAll, str], object] | Callable[[], object] | None = None,
        cancel_on_lost: bool = False,
        xid: int | None = None,
        keep: Keep = None,
        max_hold: Timeout = None,
    ) -> AsyncLockAll:
        """Return a reusable lock object that acquires several locks atomically in an ``async with`` statement.

        Entering the block yields an :class:`~dlm.AsyncHeldAll`. See :meth:`dlm.AsyncClient.lock` for
        ``cancel_on_lost``, and :meth:`dlm.Client.all` for the other arguments and the exceptions.
        """
        lock = AsyncLockAll(self, merged(names, mode), timeout, no_quorum, on_lost, xid, keep, max_hold)
        return lock._cancelling(cancel_on_lost)

    acquire = async_call(ClientBase[AsyncHeld, AsyncHeldAll]._acquire)
    try_lock = async_call(ClientBase[AsyncHeld, AsyncHeldAll]._try_lock)
    acquire_all = async_call(ClientBase[AsyncHeld, AsyncHeldAll]._acquire_all)
    try_all = async_call(ClientBase[AsyncHeld, AsyncHeldAll]._try_all)

    # -- recipes

    def semaphore(
        self,
        name: str | bytes,
        permits: int,
        timeout: Timeout = None,
        *,
        cancel_on_lost: bool = False,
        keep: Keep = None,
        resizable: bool = False,
        max_hold: Timeout = None,
    ) -> AsyncSemaphore:
        """Return a cluster-wide semaphore with ``permits`` permits. Waiters are served in FIFO order.

        See :meth:`dlm.AsyncClient.lock` for ``cancel_on_lost``, and :meth:`dlm.Client.semaphore` for the other
        arguments.
        """
        return AsyncSemaphore(self, name, permits, timeout, keep, resizable, max_hold)._cancelling(cancel_on_lost)

    def election(
        self, name: str | bytes, identity: str | None = None, *, keep: Keep = None, max_hold: Timeout = None
    ) -> AsyncElection:
        """Return a candidate in the leader election ``name``.

        The object can also observe the leader without campaigning. See :meth:`dlm.Client.election` for the
        arguments.
        """
        return AsyncElection(self, name, identity, keep, max_hold)

    def registry(self, name: str | bytes, *, max_pause: Timeout = None, keep: Keep = None) -> AsyncRegistry:
        """Return the registry ``name``, to register this program or to observe others.

        See :meth:`dlm.Client.registry` for the arguments.
        """
        return AsyncRegistry(self, name, max_pause, keep)

    def shards(self, name: str | bytes, count: int, *, max_pause: Timeout = None, keep: Keep = None) -> AsyncShards:
        """Return ``count`` shards, which all workers with this name divide among themselves.

        See :meth:`dlm.Client.shards` for the arguments.
        """
        return AsyncShards(self, name, count, max_pause, keep)

    def barrier(self, name: str | bytes, parties: int, timeout: Timeout = None) -> AsyncBarrier:
        """Return a barrier at which ``parties`` participants wait for each other.

        See :meth:`dlm.Client.barrier` for the arguments.
        """
        return AsyncBarrier(self, name, parties, timeout)

    def counter(self, name: str | bytes, start: int = 0) -> AsyncCounter:
        """Return a cluster-wide counter, which lasts until it is deleted.

        See :meth:`dlm.Client.counter` for the arguments.
        """
        return AsyncCounter(self, name, start)

    def dictionary(
        self,
        name: str,
        *,
        on_change: Callable[[Any, Any, Any], object] | None = None,
        permissions: int | None = None,
    ) -> AsyncReplicatedDict:
        """Return the replicated dictionary ``name``. Open it with ``async with``, or await its ``open()``.

        It belongs to the event loop that opens it. See :meth:`dlm.Client.dictionary` for the arguments.
        """
        unopened: AsyncReplicatedDict = dictionaries.new_dictionary(
            dictionaries.ASYNCIO, self, name, on_change, permissions
        )
        return unopened

    synchronized = Recipes.synchronized
    once_per = once.requiring_job(async_call(once.once_per))
    reset_once = async_call(once.reset_once)

    # -- questions, lockspaces, failures

    show = inspection.show
    ls = inspection.ls
    holders = inspection.holders
    contenders = inspection.contenders
    snapshot = inspection.snapshot
    history = inspection.history
    held_at = inspection.held_at
    waiting = inspection.waiting
    why = inspection.why

    space = lockspaces.space
    create_space = lockspaces.create_space
    set_space = lockspaces.set_space
    release_space = lockspaces.release_space
    spaces = lockspaces.spaces

    failures = node_failures.failures
    recoveries = node_failures.recoveries
    next_recovery = node_failures.next_recovery
    recovered = node_failures.recovered
    break_lock = by_name.break_lock
    purge = node_failures.purge

    # -- the session

    @property
    def _connection(self) -> Connection:
        """The connection of the running event loop; for the other parts of this package."""
        return self._connections.current()

    @_connection.setter
    def _connection(self, first: Connection) -> None:
        assert isinstance(first, LoopConnection)
        self._connections = Connections(first)

    @property
    def _session(self) -> Session | None:
        return self._connections.current().views.get(self)

    @_session.setter
    def _session(self, session: Session | None) -> None:
        self._connections.current().views[self] = session

    async def close(self) -> None:
        """Close the dictionaries and the sessions of all event loops, and release the locks that are still held.

        The handles of those locks report a loss with the reason ``session_closed``. Later calls raise
        :exc:`~dlm.NotConnected` until the client is reopened with :meth:`dlm.AsyncClient.open` or ``async with``.
        Closing a client that was returned by :meth:`dlm.AsyncClient.space` releases only the running loop's locks
        in that lockspace, with the reason ``space_closed``.

        Closing a client twice is not an error. In a forked child, this method closes only the child's own sessions.
        For an unpickled copy, see :meth:`dlm.Client.close`; it releases only locks of the running loop.
        """
        if not self._root or self._loan is not None:
            return await self._close()
        self._connection.close_dictionaries()
        await self._connections.close()

    async def open(self) -> Self:
        """Open a session for the running event loop, unless one is already open, and return the client.

        This method also reopens a closed client. It raises the same exceptions as :meth:`dlm.Client.open`.
        """
        if self._root:
            self._connections.reopen()
        return await self._open()

    def __setstate__(self, state: dict[str, Any]) -> None:
        pickling.restore(self, state, AsyncClient)

    async def __aenter__(self) -> Self:
        if self._root:
            self._connections.current().blocks += 1
        self._client_blocks().enter()
        try:
            await self._open_for_block()
        except BaseException as error:
            await self.__aexit__(None, error, None)
            raise
        return self

    async def _open_for_block(self) -> None:
        """An outage neither delays nor prevents the start of a service."""
        if self._root:
            self._connections.reopen()
        connection = self._connection
        if connection.patience is not None:
            await self._open()
            return
        try:
            await self._open("fail")
        except NotConnected as error:
            if not (isinstance(error, NoQuorum) or (self._may_pass(error) and connection.may_get_daemon())):
                raise

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if not self._root or self._connections.leave_block(error):
            await self._client_blocks().leave(self._handle_class, error)
