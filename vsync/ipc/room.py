"""For which connections and requests a daemon has room, and which connections must go (docs/limits.md)."""

from __future__ import annotations

import os
import resource
from itertools import takewhile

from vsync.ipc.portability import if_systemd
from vsync.ipc.socket_session import SocketSession
from vsync.types import limits
from vsync.types.limits import Shares

OWN_DESCRIPTORS = 32  #: for the node itself: connections to other nodes, recordings, fence agents
KEPT_DESCRIPTORS = 32  #: for operators; as many more are for users with few connections
NO_DESCRIPTORS = f"it has too few file descriptors for more clients (ulimit -n{if_systemd(', LimitNOFILE')})"
FEW = 8  #: connections


class Room:
    """Counts what the connections of each user take. Times are in µs."""

    def __init__(self) -> None:
        self._owner = os.geteuid()
        self._connections = Shares(limits.CONNECTIONS, self._owner)
        self._all = 0  #: connections, those of operators included
        self.requests = Shares(limits.REQUESTS, self._owner)
        self.silent: dict[SocketSession, int] = {}  #: connections without a greeting, oldest first, and since when
        self.lagging: dict[SocketSession, int] = {}  #: those with unread replies or half a request, and since when
        self.with_reply_socket: dict[SocketSession, None] = {}  #: oldest first

    def enter(self, session: SocketSession, now: int) -> str:
        """Count a new connection. Return why it must go; nothing if there is room for it."""
        why = self._connections.refusal(session.account) or self._crowded(session)
        if why and len(self.silent) > FEW:
            why += (
                f"; {len(self.silent)} connections have sent no greeting and time out within {limits.GREETING_S} s"
            )
        self._all += 1
        self._connections.add(session.account)
        self.silent[session] = now
        return why

    def leave(self, session: SocketSession) -> None:
        """A connection has ended."""
        self._all -= 1
        self._connections.add(session.account, -1)
        self.requests.add(session.account, -session.counted)
        self.silent.pop(session, None)
        self.lagging.pop(session, None)

    def _crowded(self, session: SocketSession) -> str:
        if self._all >= limits.CONNECTIONS.node + limits.KEPT_CONNECTIONS:
            return f"it has {self._all} connections already (docs/limits.md)"
        kept = OWN_DESCRIPTORS
        if session.account not in (0, self._owner):
            kept += KEPT_DESCRIPTORS * (1 if self._connections.used.get(session.account, 0) < FEW else 2)
        # All numbers below that of a new descriptor are in use. Each session takes one more for its lease page.
        in_use = max(session.connection.fileno() + len(self.silent) + 1, 2 * self._all)
        if in_use >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] - kept:
            return NO_DESCRIPTORS
        return ""

    def spare_reply_sockets(self) -> int:
        """Return how many more reply sockets there is room for; less than 0 if some must be closed.

        They only save time, so they must never keep a client out. They may exist only while the sessions use less
        than half of the descriptors.
        """
        available = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - OWN_DESCRIPTORS - 2 * KEPT_DESCRIPTORS
        return available // 2 - 2 * self._all - len(self.with_reply_socket)

    def count_requests(self, session: SocketSession) -> None:
        """Bring the user's count of waiting requests up to date with this session's."""
        counted = max(session.waiting - limits.FREE_REQUESTS, 0)
        self.requests.add(session.account, counted - session.counted)
        session.counted = counted

    def overdue(self, now: int) -> list[SocketSession]:
        """Return the connections whose greeting should have come."""
        due = now - limits.GREETING_S * 1_000_000
        return list(takewhile(lambda session: self.silent[session] <= due, self.silent))

    def too_slow(self, now: int) -> list[tuple[SocketSession, str]]:
        """Return the slow connections that take more memory than their users may, each with the reason.

        Those that take least may stay. A burst that is read soon does not count.
        """
        self.lagging = {session: since for session, since in self.lagging.items() if session.buffered}
        slow = [session for session, since in self.lagging.items() if now - since >= limits.SLOW_S * 1_000_000]
        memory, found = Shares(limits.MEMORY, self._owner), []
        for session in sorted(slow, key=lambda session: session.buffered):
            if why := memory.refusal(session.account, session.buffered):
                found.append((session, why))
            else:
                memory.add(session.account, session.buffered)
        return found
