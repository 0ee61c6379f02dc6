"""A TLS connection to which callers write their own frames, while the tunnel's thread does everything else.

OpenSSL allows one thread at a time. A mutex would not do: a signal handler can interrupt its holder for any time,
and the lease could not be renewed meanwhile. So threads take turns, and the tunnel can revoke a caller's turn.

1. Only the first entry of ``_line`` may use OpenSSL.
2. A caller passes its frame as a ``memoryview``. The tunnel revokes a turn by releasing that view. A write that
   has not begun then fails before it reaches OpenSSL, and the caller queues its frame instead.
3. A view cannot be released while it is being written. Python also runs signal handlers inside that call, but only
   after OpenSSL has returned. So that turn is over as soon as its thread runs another function.
4. An exception leaves the caller's entry in the line, and the tunnel revokes it. No cleanup can be interrupted.
5. The result of a revoked write is unknown. Callers write only short frames to a socket that has room, so the
   kernel has taken the frame unless it lacks memory. The tunnel verifies that, and otherwise ends the connection.
"""

from __future__ import annotations

import contextlib
import os
import select
import ssl
import threading
from collections.abc import Callable
from types import CodeType

from vsync.helpers.cpython import from_c, get_frame, running_code, tls_write_of
from vsync.helpers.polling import new_poll
from vsync.ipc.framing import RECEIVE
from vsync.ipc.portability import ignores_sigpipe, without_sigpipe
from vsync.ipc.reply import Signal, wait_until
from vsync.ipc.reply_socket import has_native_threads

SHORT = 1 << 12  #: bytes that a caller may write. They fit into one record
TURN_S = 0.02  #: how long a thread waits for another one's turn; a few of the interpreter's switch intervals
_NOT_NOW = BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError  # eventlet makes no ``TlsSocket``
_TUNNEL = None  # its entry in the line


class _Turn:
    """A caller's entry in the line."""

    __slots__ = ("code", "thread", "view")

    def __init__(self, data: bytes) -> None:
        self.view, self.thread = memoryview(data), threading.get_ident()
        #: What is running while OpenSSL writes. ``_write`` notes it, because a tool may have wrapped that method.
        self.code: CodeType | None = None

    def revoke(self) -> bool:
        """Return ``False`` if its thread may be in OpenSSL now. Otherwise this turn never gets there again."""
        try:
            self.view.release()
        except BufferError:
            return self.code is not None and running_code(self.thread) not in (None, self.code)
        return True


class SharedTls:
    """Any thread or signal handler may call ``try_write`` and extend ``unsent``. The rest is for the tunnel."""

    def __init__(self, connection: ssl.SSLSocket) -> None:
        connection.setblocking(False)
        self.socket, self.descriptor = connection, connection.fileno()
        self.unsent = bytearray()  #: the queue. It begins with the bytes that OpenSSL must be offered again, if any
        self.bytes_flushed = 0  #: have left ``unsent``
        self.is_congested = False  #: the kernel takes no more
        self._line: list[_Turn | None] = []
        self._line_moved = Signal()
        self._tunnel_thread = 0  #: a finalizer may run there during the tunnel's turn, and must not wait for it
        #: ``None`` if callers may not write, or no longer.
        self._tls_write = tls_write_of(connection) if has_native_threads() else None
        self._lock_type, self._pid = threading.Lock, os.getpid()

    # -- callers

    def try_write(self, data: bytes, is_current: Callable[[], bool] | None = None) -> bool:
        """Take whole frames, unless the caller must queue them. After an interrupt, all or none of them are sent.

        This waits for at most one non-blocking call of the tunnel's thread, and never for another caller.
        ``is_current`` is asked during the turn, so nothing is sent between its answer and the frames.
        """
        # gevent may have replaced the threads. A child that was forked without Python's hooks has a copy of the
        # TLS state, and would reuse its parent's nonces.
        is_same_program = threading.Lock is self._lock_type and os.getpid() == self._pid
        # A caller does not block SIGPIPE for its write, because an interrupt could leave it blocked.
        may_write = is_same_program and self._tls_write is not None and ignores_sigpipe()
        if len(data) > SHORT or not may_write:
            return False
        turn, line = _Turn(data), self._line
        line.append(turn)
        if line[:2] == [_TUNNEL, turn] and turn.thread != self._tunnel_thread:
            wait_until(lambda: line[:2] != [_TUNNEL, turn], TURN_S, self._line_moved)
        is_taken = False
        if line[:1] == [turn] and not self.unsent and (write := self._tls_write) and self._has_room():
            is_taken = (is_current is None or is_current()) and self._write(write, turn, data)
        self._leave(turn)
        return is_taken

    def _has_room(self) -> bool:
        poll = new_poll()  # a new one, because a signal handler may interrupt its use
        poll.register(self.descriptor, select.POLLOUT)
        return poll.poll(0) == [(self.descriptor, select.POLLOUT)]

    def _write(self, write: Callable[[memoryview], int], turn: _Turn, data: bytes) -> bool:
        turn.code = get_frame().f_code
        try:
            write(turn.view)
        except (OSError, ValueError) as error:
            if not from_c(error):
                raise
            if not isinstance(error, OSError):  # the turn was revoked
                return False
            self.unsent[:0] = data
        return True

    def _leave(self, turn: _Turn | None) -> None:
        try:
            self._line.remove(turn)
        except ValueError as error:  # a revoked turn is removed by both threads
            if not from_c(error):
                raise
        if self._line_moved.listeners:
            self._line_moved.notify()

    # -- the tunnel

    def receive(self) -> bytes | None:
        """Read once. Return ``None`` if nothing has arrived. Raises ``OSError``."""
        self._take_turn()
        try:
            return without_sigpipe(self.socket.recv, RECEIVE)
        except _NOT_NOW:
            return None
        finally:
            self._leave(_TUNNEL)

    def flush(self) -> None:
        """Send a part of ``unsent``. Raises ``OSError``."""
        self._take_turn()
        try:
            count = without_sigpipe(self.socket.send, bytes(self.unsent[:RECEIVE]))
        except _NOT_NOW:
            count = 0
        except ConnectionError:  # reading finds the end, after the last frames
            count, self._tls_write = len(self.unsent), None
        self.is_congested = not count
        self.bytes_flushed += count  # first, so that a waiter never underestimates its place in the queue
        del self.unsent[:count]
        self._leave(_TUNNEL)

    def exclude_callers(self) -> None:
        """Return when the tunnel has the socket for itself permanently. Raises ``OSError``."""
        self._tls_write = None
        self._take_turn()

    def close(self) -> None:
        """Call ``exclude_callers`` first, except in a forked child. This sends nothing."""
        self._tls_write = None
        for turn in filter(None, self._line[:]):  # the child of a signal handler returns into the interrupted call
            with contextlib.suppress(BufferError):
                turn.view.release()
        self.socket.close()

    def _take_turn(self) -> None:
        """After an ``OSError`` the tunnel keeps the turn, so that nobody writes behind a torn record."""
        line, has_revoked = self._line, False
        self._tunnel_thread = threading.get_ident()
        line.append(_TUNNEL)
        while line[0] is not _TUNNEL and not wait_until(lambda: line[0] is _TUNNEL, TURN_S, self._line_moved):
            while (first := line[0]) is not None and first.revoke():
                has_revoked = True
                self._leave(first)
        if has_revoked and not self.is_congested:  # else the unfinished record is the tunnel's own
            without_sigpipe(self.socket.send, b"")  # OpenSSL refuses a write that is shorter than an unfinished one
