"""The daemon's side of the Unix socket. It has no thread of its own: the node's event loop calls it.

The server never blocks, and it limits its work in each turn. Whatever a client does – send nonsense, send nothing,
not read – can end only its own connection. A client's end of file ends its session at once, so the locks of a
killed client are free without any timeout.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import resource
import select
import shutil
import socket
import time
from collections import deque
from pathlib import Path
from typing import Any

from vsync.errors import ProtocolError, TransportError
from vsync.forked import close_in_child
from vsync.ipc.framing import PROTOCOL_VERSION
from vsync.ipc.lease_page import LeasePage
from vsync.ipc.sessions import SessionHost
from vsync.ipc.socket_session import SocketSession
from vsync.logs import get_logger
from vsync.service import Credentials

__all__ = ["Server"]

MAX_CONNECTIONS = 4096
KEPT = 32  #: more connections and descriptors, for root and the daemon's user only
OWN = 32  #: descriptors for the node itself: connections to other nodes, recordings, fence agents
MAX_UNSENT = 16 << 20  #: bytes; a client that leaves more than this unread is disconnected
PAUSE_UNSENT = 1 << 20  #: bytes; while more than this waits for a client to read, its requests wait too
FRAMES_PER_TURN = 128  #: requests taken from all clients in one turn
TURN_S = 0.005  #: a turn takes no more requests after this time: the token must not wait for clients
FRAMES_PER_CLIENT = 16  #: of these, the most from one client before the next one
ACCEPTS_PER_TURN = 16
_RECEIVE = 1 << 16
_EVENTS = 256  #: connections looked at in one turn
_TEXT = {str}

_log = get_logger("vsync.ipc")


class Server:
    """Listens at ``path`` and serves sessions.

    ``runtime_dir`` is the place of lease pages. Raises ``TransportError`` if another daemon listens at ``path`` or
    it cannot be bound.
    """

    def __init__(self, path: Path, runtime_dir: Path, host: SessionHost) -> None:
        self.path = path
        self.sessions: dict[int, SocketSession] = {}
        self._host = host
        self._pages = (runtime_dir / f"{path.name}.pages").absolute()  # clients have other working directories
        self._ready: deque[SocketSession] = deque()  # connections with whole frames that were not handled yet
        self._epoll = select.epoll()  # of ``selectors`` the wrapping costs more than the system call
        self._connected: dict[int, SocketSession] = {}
        self._spare = os.open(os.devnull, os.O_RDONLY)
        try:
            path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            self._lock = _lock(path)
            self._listener = _listen(path)
            shutil.rmtree(self._pages, ignore_errors=True)  # pages of a daemon that was killed
            self._pages.mkdir(mode=0o755, parents=True)
        except OSError as e:
            self._epoll.close()
            os.close(self._spare)
            if isinstance(e, TransportError):
                raise
            raise TransportError(f"the socket {path} cannot be made: {e.strerror or e}; set another one") from e
        self._epoll.register(self._listener, select.EPOLLIN)
        close_in_child(self._drop_in_child)

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when ``turn`` has something to do."""
        return self._epoll.fileno()

    @property
    def backlog(self) -> bool:
        """True if requests wait that did not fit into the last turn."""
        return bool(self._ready)

    def turn(self) -> None:
        """Accept clients, read and pass on requests, as much as fits into one turn. Never blocks."""
        for fd, events in self._epoll.poll(0, _EVENTS):
            session = self._connected.get(fd)
            if session is None:
                if fd == self._listener.fileno():
                    self._accept()
                continue
            # An end or an error is neither; reading or writing, whichever is waited for, finds it.
            waits = session.events
            if waits & select.EPOLLOUT and events & ~select.EPOLLIN:
                self.flush(session)
            if waits & select.EPOLLIN and events & ~select.EPOLLOUT and session.open:
                self._receive(session)
        budget, limit = FRAMES_PER_TURN, time.monotonic() + TURN_S
        while self._ready and budget > 0 and time.monotonic() < limit:
            session = self._ready.popleft()
            budget -= self._handle(session, min(budget, FRAMES_PER_CLIENT), limit)

    def flush(self, session: SocketSession) -> None:
        """Send what is queued for one session. A client that lets too much wait is disconnected."""
        if not session.open:
            return
        if session.unsent:
            try:
                session.send_some()
            except ConnectionError:  # the client has gone; its last requests, such as a release, are still read
                session.unsent.clear()
                session.unsent_size = 0
            except OSError:
                self._close(session)
                return
        if session.unsent_size > MAX_UNSENT:
            _log.warning("client_does_not_read", **self._who(session), unsent=session.unsent_size)
            self._close(session)
        else:
            self._listen_to(session)

    def refuse(self, session: SocketSession, code: str, text: str) -> None:
        """Close this connection, with a last frame that says why."""
        if session.open:
            session.farewell(code, text)
            self.flush(session)
            self._close(session)

    def close(self, code: str, text: str) -> None:
        """End every session and stop listening. Idempotent."""
        if self._epoll.closed:
            return
        for session in list(self._connected.values()):
            self.refuse(session, code, text)
        self._listener.close()
        self._epoll.close()
        self.path.unlink(missing_ok=True)
        shutil.rmtree(self._pages, ignore_errors=True)
        os.close(self._lock)
        os.close(self._spare)

    def _drop_in_child(self) -> None:
        """Called in a forked child: close the descriptors.

        Otherwise the clients of its parent would not notice the parent's death. Nothing is unregistered: the child
        shares the epoll set with its parent.
        """
        if self._epoll.closed:
            return
        for session in self._connected.values():
            session.connection.close()
        self._listener.close()
        self._epoll.close()
        os.close(self._lock)

    def _accept(self) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            try:
                connection, _ = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as e:
                self._turn_away(e)
                return
            connection.setblocking(False)
            session = SocketSession(self, connection)
            self._connected[connection.fileno()] = session
            self._epoll.register(connection, session.events)
            if crowded := self._crowded(session):
                _log.warning("too_many_connections", **self._who(session), limit=len(self._connected) - 1)
                self.refuse(session, "busy", crowded)

    def _crowded(self, session: SocketSession) -> str:
        """Return why a new client must go; nothing if there is room for it."""
        kept = 0 if session.credentials[1] in (0, os.geteuid()) else KEPT
        if len(self._connected) > MAX_CONNECTIONS + KEPT - kept:
            return f"it has {MAX_CONNECTIONS} clients already"
        # All numbers below that of a new descriptor are in use. Each session takes one more for its lease page.
        pages = len(self._connected) - len(self.sessions)
        if session.connection.fileno() + pages >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] - OWN - kept:
            return "it has too few file descriptors for more clients (ulimit -n, LimitNOFILE)"
        return ""

    def _turn_away(self, error: OSError) -> None:
        """Out of descriptors: accept the client with the spare one and close the connection. The listener would
        poll as ready for ever otherwise.
        """
        _log.error("accept_failed", error=error.strerror)
        if error.errno in (errno.EMFILE, errno.ENFILE):
            os.close(self._spare)
            with contextlib.suppress(OSError):
                self._listener.accept()[0].close()
            self._spare = os.open(os.devnull, os.O_RDONLY)

    def _receive(self, session: SocketSession) -> None:
        # Not while frames wait: the socket's buffer then fills, and the client has to wait.
        if session.decoder.has_frame():
            return
        try:
            data = session.connection.recv(_RECEIVE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._close(session)
            return
        session.decoder.feed(data)
        if session.decoder.has_frame():
            self._ready.append(session)

    def _handle(self, session: SocketSession, count: int, limit: float) -> int:
        """Handle up to ``count`` frames of one session until ``limit`` (monotonic seconds). Return how many."""
        handled = 0
        try:
            while session.open and handled < count:
                frame = session.decoder.next()
                if frame is None:
                    return max(handled, 1)
                handled += 1
                self._frame(session, frame)
                session.paused = session.unsent_size > PAUSE_UNSENT
                if session.paused or time.monotonic() >= limit:
                    break
        except ProtocolError as e:
            _log.warning("client_protocol_error", **self._who(session), error=str(e))
            self.refuse(session, "protocol", str(e))
            return handled + 1
        if session.open and not session.paused and session.decoder.has_frame():
            self._ready.append(session)
        return max(handled, 1)

    def _frame(self, session: SocketSession, frame: list[Any]) -> None:
        if session.number == 0:
            self._hello(session, frame)
            return
        match frame:
            case [int(rid), str(service), str(verb), dict(args)] if rid >= 0 and type(rid) is int:
                if args and set(map(type, args)) != _TEXT:
                    raise ProtocolError("the keys of a request's arguments must be text")
                self._host.session_request(session.number, rid, service, verb, args)
            case _:
                raise ProtocolError("a request must be [rid >= 0, service, verb, {arguments}]")

    def _hello(self, session: SocketSession, frame: list[Any]) -> None:
        match frame:
            case ["vsync", int(version), {"name": str(name)}]:
                if version != PROTOCOL_VERSION:
                    raise ProtocolError(f"version {version} is not spoken here, only {PROTOCOL_VERSION}")
            case _:
                raise ProtocolError('the first frame must be ["vsync", 1, {"name": ..., "pid": ...}]')
        pid, uid, gid = session.credentials
        number = self._host.new_session()
        try:
            session.page = LeasePage(self._pages / str(number))
        except OSError as e:
            # Without the page the session could never hold a valid lock.
            raise ProtocolError(f"no file for its lease can be made in {self._pages}: {e.strerror}") from e
        session.number = number
        self.sessions[number] = session
        self._host.session_opened(session, Credentials(pid, uid, gid, name[:64]))

    def _close(self, session: SocketSession) -> None:
        if not session.open:
            return
        session.open = False
        with contextlib.suppress(ValueError):
            self._ready.remove(session)
        self._epoll.unregister(session.connection)
        del self._connected[session.connection.fileno()]
        session.connection.close()
        if session.page is not None:
            session.page.close()
        if self.sessions.pop(session.number, None) is not None:
            self._host.session_closed(session.number)

    def _listen_to(self, session: SocketSession) -> None:
        """Wait for what the session can do next: write if replies wait, and read unless it is paused."""
        if session.paused and session.unsent_size <= PAUSE_UNSENT:
            session.paused = False
            if session.decoder.has_frame():
                self._ready.append(session)
        events = 0 if session.paused else select.EPOLLIN
        if session.unsent:
            events |= select.EPOLLOUT
        if events != session.events:
            session.events = events
            self._epoll.modify(session.connection, events)

    def _who(self, session: SocketSession) -> dict[str, int]:
        return {"session": session.number, "pid": session.credentials[0], "uid": session.credentials[1]}


def _lock(path: Path) -> int:
    """Hold ``<path>.lock``: only its holder may remove a socket that was left behind."""
    fd = os.open(f"{path}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as e:
        os.close(fd)
        raise TransportError(f"the socket {path} is in use by another daemon; stop it or set another one") from e
    return fd


def _listen(path: Path) -> socket.socket:
    if path.exists() and not path.is_socket():
        # Never removed: a wrong path in a configuration must not destroy a file.
        raise TransportError(f"{path} exists and is not a socket; remove it or set another socket")
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        listener.bind(os.fspath(path))
        path.chmod(0o666)  # the directory's permissions decide who may connect
        listener.listen(1024)  # a client that finds it full waits
    except BaseException:
        listener.close()
        raise
    return listener
