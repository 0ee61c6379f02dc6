"""Writes whole frames to a Unix socket, for threads that signal handlers may interrupt.

Linux takes a short frame whole or not at all, so the caller sends it with one system call and needs no mutex. A
long frame, or one that meets a full buffer, may be cut. A thread of our own writes those, as no handler runs there.
Other systems may cut any frame, so there that thread writes all of them.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections import deque

from vsync.helpers.cpython import from_c
from vsync.ipc.portability import IS_LINUX, NO_SIGPIPE
from vsync.ipc.reply import Reply, ring, wait_until
from vsync.ipc.thread_start import start_thread

WHOLE = 1 << 15 if IS_LINUX else 0  #: bytes that the kernel does not cut
QUEUED_S = 1.0  #: how long a caller waits until its queued frame is written; the daemon may be stopped
_AT_ONCE = int(getattr(socket, "MSG_DONTWAIT", 0) | NO_SIGPIPE)  # Windows lacks it, and cannot connect


class SocketWriter:
    """Sends frames in order. If the connection breaks it is hung up, so that its reader finds the end."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._queue: deque[tuple[bytes, Reply]] = deque()
        self._sending: dict[int, None] = {}  #: threads that may be sending a short frame
        self._bell = threading.Lock()
        self._running = threading.Lock()  #: held by the writing thread
        self._closed = False

    def write(self, data: bytes) -> None:
        """Send a frame whole. After an interrupt it is sent whole or not at all."""
        me = threading.get_ident()
        short = len(data) <= WHOLE
        try:
            self._sending[me] = None
            if short and not self._queue and not self._closed:
                data = data[self._socket.send(data, _AT_ONCE) :]
            self._sending.pop(me, None)
        except BaseException as error:
            self._sending.pop(me, None)
            if not (isinstance(error, OSError) and from_c(error)):
                raise
        if data and not self._closed:
            self._enqueue(data)

    def close(self) -> None:
        """Return when nobody uses the socket any more: the next file may get its descriptor."""
        self._closed = True
        hang_up(self._socket)
        ring(self._bell)
        self._wait_for_senders()
        self._running.acquire()

    def _enqueue(self, data: bytes) -> None:
        written = Reply()
        if not self._running.locked():
            start_thread(self._run)
        try:
            self._queue.append((data, written))
            ring(self._bell)
        except BaseException:
            ring(self._bell)
            raise
        wait_until(lambda: written.settled or self._closed, QUEUED_S, written)

    def _run(self) -> None:
        if not self._running.acquire(blocking=False):
            return
        while not self._closed:
            self._bell.acquire()
            while self._queue:
                self._wait_for_senders()
                try:
                    self._socket.sendall(self._queue[0][0], NO_SIGPIPE)
                except OSError:
                    hang_up(self._socket)
                self._queue.popleft()[1].settle(None, None)
        self._running.release()

    def _wait_for_senders(self) -> None:
        while self._sending:
            time.sleep(0.0005)


def hang_up(connection: socket.socket) -> None:
    """End a connection. Its reader finds the end, and ends the session."""
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
