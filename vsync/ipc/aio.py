"""Sessions with a node for an asyncio event loop: the same channel, without a thread.

Everything about such a channel happens in its loop: its methods are called there, and push handlers, close handlers
and the callbacks of its futures run there. The loop reports when a socket can be read or written (``add_reader``).
Frames of a node in the same process come by ``call_soon_threadsafe``.

A signal handler may raise ``KeyboardInterrupt`` or ``SystemExit`` in the reader, and the loop then runs again to
cancel its tasks. So a frame is dropped only after it has been handled, and an interrupted one is handled again.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from abc import abstractmethod
from collections import deque
from collections.abc import Mapping
from typing import Any

from vsync.errors import ProtocolError
from vsync.helpers.clock import boot_us
from vsync.helpers.cpython import loop_or_none
from vsync.helpers.late_import import check_release
from vsync.helpers.url import parse
from vsync.ipc import socket_channel as ipc
from vsync.ipc.channel import Channel, check_client_name
from vsync.ipc.framing import RECEIVE, encode
from vsync.ipc.handshake import CONNECT_S, hello
from vsync.ipc.local import LocalBase
from vsync.ipc.portability import NO_SIGPIPE, refuse_windows, require_gil
from vsync.ipc.sessions import LocalHost
from vsync.ipc.socket_writer import hang_up

BACKLOG_POLL_S = 0.01  #: between attempts while the daemon's backlog is full; nothing reports its end


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the running asyncio event loop. Without one, the ``RuntimeError`` names the alternatives."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            "no running event loop: AsyncClient needs asyncio; with trio, use Client in trio.to_thread.run_sync()"
        ) from None


async def connect(url: str | os.PathLike[str] | None = None, name: str | None = None) -> SocketLoopChannel:
    """Open a session with the daemon at ``url``, for the running event loop. Arguments and exceptions are those of
    ``vsync.ipc.socket_channel.connect``.
    """
    refuse_windows()
    require_gil()
    check_client_name(name)
    running_loop()  # fails before the channel opens its socket
    kind = SocketLoopChannel
    if parse(ipc.url_of(url)).hosts:
        check_release("vsync.ipc.remote.aio")
        from vsync.ipc.remote.aio import RemoteLoopChannel

        kind = RemoteLoopChannel
    for remaining in range(ipc.RECONNECTS, -1, -1):
        channel = kind(ipc.url_of(url))
        await channel.open(name)
        if not (remaining and channel.has_short_leases):
            break
        channel.close()
    return channel


async def connect_local(node: LocalHost, name: str = "embedded") -> LocalLoopChannel:
    """Open a session with the node in this process that runs ``node``, for the running event loop.

    Raises ``NotConnected`` if it is not running.
    """
    channel = LocalLoopChannel()
    await channel.open(node, name)
    return channel


class LoopChannel(Channel):
    """A session that belongs to the running event loop. Not thread-safe: used in its loop only."""

    _is_handling = False

    def __init__(self) -> None:
        super().__init__()
        self.loop = running_loop()

    @abstractmethod
    def _first_frame(self) -> Any:
        """Return the oldest frame that has not been dropped, or ``None``."""

    @abstractmethod
    def _drop_frame(self) -> None:
        """Drop that frame."""

    def _handle_all(self) -> None:
        """Handle frames until there is none; the session ends if that fails."""
        try:
            self._is_handling = True
            while self._closed is None and (frame := self._first_frame()) is not None:
                self._handle(frame)
                self._drop_frame()
        except Exception as e:  # noqa: BLE001 - a handler may raise anything
            if not isinstance(e, ProtocolError):
                self.loop.call_exception_handler({"message": f"a handler of {self!r} failed", "exception": e})
            self._end(self._broken(e))
        except BaseException:
            self._interrupted()
            raise
        finally:
            self._is_handling = False

    def _can_catch_up(self) -> bool:
        return not self._is_handling and loop_or_none() is self.loop

    def _resolve(self, rid: int, result: Any, error: Exception | None) -> None:
        pending = self._pending.get(rid)
        try:
            if pending is not None:
                del self._pending[rid]
                pending[0](result, error)
        except BaseException as e:
            if pending is not None and not isinstance(e, Exception):
                self._pending[rid] = pending  # for the repetition of its frame
            raise

    def _interrupted(self) -> None:
        """A signal handler has raised an exception, so a frame may be half handled.

        The events of a group must count exactly once: a replica would hand over a copy with a wrong write.
        """
        if "group" in self._push_handlers:
            self._end("an exception from a signal handler has interrupted the reading of events")
        else:
            self.loop.call_soon(self._handle_all)


class SocketLoopChannel(ipc.SocketBase, LoopChannel):
    """A session over a Unix stream socket. Made by ``connect``.

    What the socket does not take at once is kept until it does, without a limit: callers that wait for replies send
    no more meanwhile.
    """

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._socket.setblocking(False)
        self._unsent = bytearray()
        self._sent = asyncio.Event()  #: set when ``_unsent`` has become empty

    async def open(self, name: str | None) -> None:
        """Connect, greet, and wait for the welcome."""
        with self._connecting():
            async with asyncio.timeout(CONNECT_S):
                await self._connect()
                greeted = boot_us()
                with contextlib.suppress(BrokenPipeError):  # the daemon has said why, or there is nothing to read
                    self._socket.sendall(hello(name), NO_SIGPIPE)  # a new socket has room for it
                await self._await_welcome(greeted)
        self._begin_reading()

    def _begin_reading(self) -> None:
        self.loop.add_reader(self._socket, self._readable)
        self.loop.call_soon(self._handle_all)  # what came with the welcome

    async def _connect(self) -> None:
        """``loop.sock_connect`` would take EAGAIN, which a full backlog gives, for a connection in progress."""
        while True:
            try:
                return self._socket.connect(self._path)
            except BlockingIOError:
                await asyncio.sleep(BACKLOG_POLL_S)

    async def _await_welcome(self, greeted: int) -> None:
        """``loop.sock_recv`` would drop the descriptor that comes with it."""
        readable = asyncio.Event()
        self.loop.add_reader(self._socket, readable.set)
        try:
            while await readable.wait():
                readable.clear()
                with contextlib.suppress(BlockingIOError):
                    if self._welcomed(greeted):
                        return
        finally:
            self.loop.remove_reader(self._socket)

    async def flushed(self, timeout: float) -> bool:
        if self._unsent:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._sent.wait()
        return not self._unsent

    def _transmit(self, rid: int, service: str, verb: str, args: Mapping[str, Any]) -> None:
        frame = encode([rid, service, verb, args])
        if loop_or_none() is not self.loop and self.loop.is_running():
            # A finalizer, or an object that several loops share, gives something back from another thread.
            with contextlib.suppress(RuntimeError):  # the loop has just been closed
                self.loop.call_soon_threadsafe(self._send, frame)
        else:
            self._send(frame)

    def _send(self, frame: bytes) -> None:
        waiting = bool(self._unsent)
        try:
            self._unsent += frame
            if not waiting and not self._write():
                self._write_later()
        except BaseException:
            if self._unsent and not self.loop.is_closed():  # later frames would wait behind it forever
                self._write_later()
            raise

    def _write_later(self) -> None:
        self._sent.clear()
        self.loop.add_writer(self._socket, self._writable)

    def _write(self) -> bool:
        """Send what the socket takes. Return whether nothing is left."""
        unsent = self._unsent
        try:
            # This is ``del unsent[: send(unsent)]`` in a single builtin call. An interrupt between the two steps
            # would leave bytes in the queue that have been sent.
            next(map(unsent.__delitem__, map(slice, map(self._socket.send, [unsent], [NO_SIGPIPE]))))
        except BlockingIOError:
            pass
        except OSError as error:
            if error.errno is None:  # an interrupt, such as a timeout
                raise
            # ``_readable`` notices the end, too. Close handlers must not run in the middle of a call.
            self._unsent.clear()
            hang_up(self._socket)
        return not self._unsent

    def _writable(self) -> None:
        if self._write():
            self.loop.remove_writer(self._socket)
            self._sent.set()

    def _readable(self) -> None:
        try:
            self._receive()
            self._handle_all()
        except BaseException:
            self._interrupted()
            raise

    def _let_frames_in(self) -> None:
        super()._let_frames_in()
        self._readable()

    def _fill(self) -> bool:
        buffer = self._decoder.buffer()
        size = len(buffer)
        # A single builtin call. An interrupt right after ``recv`` would lose its bytes.
        next(map(buffer.extend, map(self._socket.recv, [RECEIVE])))
        return len(buffer) > size

    def _first_frame(self) -> Any:
        return self._decoder.next(stays=True)

    def _drop_frame(self) -> None:
        self._decoder.skip()

    def _release(self) -> None:
        if self.fileno() >= 0 and not self.loop.is_closed():
            self.loop.remove_reader(self._socket)
            self.loop.remove_writer(self._socket)
            self._sent.set()
        hang_up(self._socket)
        self._socket.close()


class LocalLoopChannel(LoopChannel, LocalBase):
    """A session with a node in the same process. Made by ``connect_local``."""

    def __init__(self) -> None:
        super().__init__()
        self._inbox: deque[Any] = deque()
        self._called = False  #: ``_drain`` is on its way
        self._opened: asyncio.Future[Any] = self.loop.create_future()

    async def open(self, node: LocalHost, name: str) -> None:
        """Wait for the first frame. Every session gets one, at the latest when the node ends."""
        self._attach(node, name, self._put)
        try:
            self._welcome(await self._opened)
        except BaseException:
            self._end("the session was not opened")
            raise

    def _put(self, frame: list[Any]) -> None:
        """Called by the node's thread, which must go on even if the loop has ended."""
        if self.loop.is_closed():
            self._inbox.clear()
            return
        if not self._has_room_for(frame):
            return
        self._inbox.append(frame)
        if not self._called:
            self._called = True
            with contextlib.suppress(RuntimeError):
                self.loop.call_soon_threadsafe(self._drain)

    def _drain(self) -> None:
        self._called = False  # first: what is put from now on calls again
        try:
            if self._inbox and not self._opened.done():
                self._opened.set_result(self._inbox.popleft())
            self._handle_all()
        except BaseException:
            self._interrupted()
            raise

    def _let_frames_in(self) -> None:
        super()._let_frames_in()
        self._drain()

    def _first_frame(self) -> Any:
        return self._inbox[0] if self._inbox else None

    def _drop_frame(self) -> None:
        self._note_read(self._inbox.popleft())
