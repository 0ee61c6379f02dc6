"""Finds the requests for the lease in remote sessions whose other requests have to wait.

A node slows a session down by not reading its socket. A local client still finds its lease on its page. A remote
one has to ask in the same connection, so its own releases could get its other locks suspended. The node therefore
reads such a connection into memory, and answers the requests for the lease first. That is safe because a lease says
nothing about the requests before it.

A session that is served promptly costs nothing here.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Generic, TypeVar

from vsync.errors import ProtocolError
from vsync.ipc.framing import decode, encode
from vsync.ipc.portability import without_sigpipe
from vsync.ipc.server import RECEIVE, TURN_S
from vsync.ipc.socket_session import SocketSession
from vsync.types import limits

_LEASE = encode(["lease", 0])[4:-1]  # between the length of the frame and the time

_S = TypeVar("_S", bound=SocketSession)


class ReadAhead(Generic[_S]):
    """The sessions that may have more in their sockets. They take turns."""

    def __init__(self) -> None:
        self.unread: deque[_S] = deque()
        self._used = Counter[int]()  # bytes by user

    def begin_round(self, sessions: Iterable[_S]) -> None:
        """Note which sessions wait now. Those that the last round has not finished stay in front."""
        waiting = [session for session in sessions if _waits(session)]
        self.unread = deque(dict.fromkeys([*self.unread, *waiting]))
        self._used.clear()
        for session in waiting:
            self._used[session.uid] += session.decoder.size

    def run(self) -> Iterator[tuple[_S, int]]:
        """Read for one turn of the loop, and yield each request for the lease: its session and its time."""
        end = time.monotonic() + TURN_S
        while self.unread and time.monotonic() < end:
            session = self.unread.popleft()
            if self._read(session):
                self.unread.append(session)
            for body in session.decoder.look_ahead(_LEASE) if _waits(session) else ():
                with contextlib.suppress(ProtocolError):  # the server refuses an invalid frame in its turn
                    if type(asked := decode(body)[1]) is int and asked >= 0:
                        yield session, asked

    def _read(self, session: _S) -> bool:
        """Return True if there may be more. An end or an error is left for the server's next read."""
        if not _waits(session) or self._used[session.uid] >= limits.READ_AHEAD:
            return False
        try:
            data = without_sigpipe(session.connection.recv, RECEIVE)
        except OSError:
            return False
        session.decoder.feed(data)
        self._used[session.uid] += len(data)
        return bool(data)


def _waits(session: SocketSession) -> bool:
    """True if the server does not read it now. A client that does not read its replies would get no lease."""
    return (session.held or session.queued) and session.open and session.number > 0 and not session.paused
