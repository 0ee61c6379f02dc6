"""The connections of an ``AsyncClient``: one for each event loop that uses it; see docs/design/clients.md.

A connection is used only in its loop, so sessions need no mutex. The table of connections is shared by threads.
Each change of it is one atomic step, and the caller that removes a connection from it ends that connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import threading
from typing import Self
from weakref import WeakKeyDictionary

from dlm.client.session.connection import FLUSH_S, Connection
from dlm.client.session.core.lock_record import Record
from dlm.client.session.flows import LockDriver
from dlm.client.session.keeping.keeper import SETTLE_S
from dlm.client.session.session import Session
from vsync.flows.deadline import Deadline
from vsync.flows.dialer import RETRY_S
from vsync.flows.loop_end import notify_at_end
from vsync.helpers.cpython import loop_or_none
from vsync.helpers.forked import close_in_child

MAX_IDLE_LOOPS = 8  #: that keep their sessions although the program seems to have dropped them without closing them


class LoopConnection(Connection):
    """The connection of one event loop."""

    table: Connections
    loop: asyncio.AbstractEventLoop | None = None
    thread: threading.Thread  #: in which the loop first used the client
    blocks = 0  #: how many ``async with`` blocks use it

    def _reset(self) -> None:
        super()._reset()
        #: The latest session of the client, and of each client that its ``space`` has returned.
        self.views: WeakKeyDictionary[object, Session | None] = getattr(self, "views", WeakKeyDictionary())
        self._is_used = False

    def sibling(self) -> Self:
        """Return an unused connection with the same options and callbacks."""
        new = copy.copy(self)
        new.session, new.loop, new.blocks, new.views = None, None, 0, WeakKeyDictionary()
        new._reset()
        new._back_by = self._back_by
        close_in_child(new._reset)
        return new

    def driver(self) -> LockDriver:
        if not self._is_used and self.loop is not None:
            self._is_used = True
            self.former |= self.table.end_leftovers()
        return super().driver()

    async def loop_shuts_down(self) -> None:
        """Deliver the last releases. Otherwise a lock that was released during a restart would stay parked."""
        if self.closed or self.session is None or self.session.foreign:
            return
        keeper = self.keeper  # it waits without limit for a node that is stopped or has no quorum
        awaited = {kept for kept in keeper.releasing.copy() if kept.may_have_keep_time and not kept.freed.settled}
        keep_us = max((kept.keep_us or self.session.keep_us for kept in awaited), default=0)
        await self.watch.driver.wait(
            lambda: self.closed or awaited.isdisjoint(keeper.releasing), keep_us / 1e6, self.changed
        )
        await self.session.channel.flushed(FLUSH_S)

    def loop_closed(self) -> None:
        """End the session, unless the program may still be working under one of its locks."""
        if self.loop is None or not self.loop.is_closed():  # a forked child has closed the loop of its parent
            return
        self.table.stranded_blocks += [None] * self.blocks
        records = [
            record for session in self.sessions() if session.connection is self for record in _records(session)
        ]
        needed = {record.serial for record in records if record.is_needed()}
        if self.table.closed or not needed:
            self.table.end(self)
            return
        for record in records:
            if record.serial not in needed and not record.is_dropped and record.matters():
                record.mark_lost("session_closed")
                with contextlib.suppress(RuntimeError):  # a full socket would need the event loop
                    record.unlock(False)

    def seems_dropped(self) -> bool:
        """True if its loop has no task and no lock, and no other thread is about to run that loop."""
        if self.loop is None or self.loop.is_running():
            return False
        in_other_thread = self.thread.is_alive() and self.thread is not threading.current_thread()
        has_locks = self.keeper.releasing or any(session.registered for session in self.sessions())
        return not (in_other_thread or has_locks or self.blocks or asyncio.all_tasks(self.loop))

    def sessions(self) -> set[Session]:
        """Return the current session, and the previous ones on whose locks the program may rely."""
        return self.former | ({self.session} if self.session and not self.session.foreign else set())


class Connections:
    """Finds the connection of the calling event loop."""

    def __init__(self, first: LoopConnection) -> None:
        first.table = self
        self.closed = False  #: by ``close``, so new loops get no session either
        self.stranded_blocks: list[None] = []  #: an atomic count of the ``async with`` blocks of closed loops
        self._latest = first
        self._by_loop: dict[asyncio.AbstractEventLoop, LoopConnection] = {}
        self._reset()
        close_in_child(self._reset)

    def _reset(self) -> None:
        for connection in self._by_loop.values():
            connection.loop = None
        self._by_loop = {}
        self._unclaimed = [self._latest]
        self._lost: set[Session] = set()  #: of closed loops, with locks whose loss the program has not seen

    def current(self) -> LoopConnection:
        """Return the connection of the running loop; outside a loop, preferably one that has a session."""
        loop: asyncio.AbstractEventLoop | None = loop_or_none()
        if loop is None:
            connections = self._by_loop.copy().values()
            return next((each for each in connections if each.session and not each.session.closed), self._latest)
        return self._by_loop.get(loop) or self._add(loop)

    def _add(self, loop: asyncio.AbstractEventLoop) -> LoopConnection:
        if not self._latest.reconnect:  # the program wants only one session
            return self._latest
        try:
            connection = self._unclaimed.pop()
        except IndexError:
            connection = self._latest.sibling()
        connection.loop, connection.thread, connection.blocks = loop, threading.current_thread(), 0
        self._latest = self._by_loop[loop] = connection
        connection.closed = self.closed  # last: either ``close`` finds the connection, or this reads its flag
        notify_at_end(connection)
        return connection

    def end(self, connection: LoopConnection) -> None:
        """End the connection of a loop that does not run."""
        if connection.loop is None or self._by_loop.get(connection.loop) is not connection:
            return  # it has ended, and its loop may have another one
        if self._by_loop.pop(connection.loop, None) is None:  # another thread was faster
            return
        if not connection.closed:
            for session in connection.sessions():
                for record in _records(session):
                    record.told = record.told or record.holder is not None  # only a task of that loop relied on it
                if _has_untold_locks(session):
                    self._lost.add(session)
        connection.end_without_loop()
        connection.losses.write()
        if connection.observer is not None:
            connection.observer.journal.write()
        if self._latest is connection:
            self._latest = connection.sibling()

    def end_leftovers(self) -> set[Session]:
        """End the sessions that previous loops have left. Return those on whose locks the program still relies."""
        for loop, connection in self._by_loop.copy().items():
            if loop.is_closed():
                self.end(connection)
        for connection in [each for each in self._by_loop.copy().values() if each.seems_dropped()][
            :-MAX_IDLE_LOOPS
        ]:
            self.end(connection)
        self._lost -= {session for session in self._lost.copy() if not _has_untold_locks(session)}
        return self._lost.copy()

    def reopen(self) -> None:
        """Undo ``close`` for all loops."""
        own, was_closed, self.closed = self.current(), self.closed, False
        for loop, connection in self._by_loop.copy().items():
            if was_closed and connection is not own:
                with contextlib.suppress(RuntimeError):  # the loop has just been closed
                    loop.call_soon_threadsafe(_reopen, connection)
        _reopen(own)

    def leave_block(self, error: BaseException | None) -> bool:
        """Count the end of an ``async with`` block. Return ``False`` if its locks have ended with its loop."""
        if isinstance(error, GeneratorExit):
            with contextlib.suppress(IndexError):
                self.stranded_blocks.pop()
                return False  # the garbage collector finalizes a task of a closed loop, perhaps within another loop
        connection = self.current()
        if not connection.blocks:  # the block began in another loop
            self.end_leftovers()
        connection.blocks = max(0, connection.blocks - 1)
        return True

    async def close(self) -> None:
        """Close all connections. A loop that is blocked closes its own when it continues."""
        own, self.closed = self.current(), True
        running = []
        for loop, connection in self._by_loop.copy().items():
            if not loop.is_running():
                connection.closed = True
                self.end(connection)
            elif connection is not own:
                running.append((loop, connection))
                with contextlib.suppress(RuntimeError):  # the loop has just been closed
                    loop.call_soon_threadsafe(_close_soon, connection)
        self._lost.clear()
        await _close(own)
        deadline = Deadline(SETTLE_S + FLUSH_S)
        while any(loop.is_running() and not each.closed for loop, each in running):
            if deadline.over or not self.closed:
                return
            await asyncio.sleep(RETRY_S)


def _reopen(connection: LoopConnection) -> None:
    if connection.closed and not connection.table.closed:
        connection.reopen()


def _close_soon(connection: LoopConnection) -> None:
    if connection.table.closed:  # a loop that was blocked may find the client open again
        connection.watch.driver.spawn(lambda: _close(connection))


async def _close(connection: LoopConnection) -> None:
    await connection.close()
    _reopen(connection)  # if the client was opened meanwhile


def _records(session: Session) -> list[Record]:
    return list(session.registered.copy().values())


def _has_untold_locks(session: Session) -> bool:
    return any(record.relied_on and not record.told for record in _records(session))
