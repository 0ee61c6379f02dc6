"""Which connection of a user is served next.

The server gives each user the same time. Among the connections of one user, *light* ones, which have sent a request
or two, go before *busy* ones. So ``vsync status`` does not wait behind a flood of its own user.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from vsync.ipc.socket_session import SocketSession


FRAMES_IF_LIGHT = 2  #: requests in a row of a connection that is light: a release, and the next lock
FRAMES_IF_BUSY = 16
LIGHT_IN_A_ROW = 32  #: then a busy connection is served


@dataclass(eq=False)
class UserQueue:
    """The connections of one user that have whole requests. Some may have been closed since."""

    light: deque[SocketSession] = field(default_factory=deque)
    busy: deque[SocketSession] = field(default_factory=deque)
    in_line: bool = False  #: the user waits for its time, or is being served
    held: int = 0  #: sessions that wait for the send queue; while there are any, busy ones wait, too
    _in_a_row: int = 0

    def take(self) -> tuple[SocketSession, int]:
        """Remove the next connection. Return it, and how many of its requests may be handled."""
        if self.busy and (not self.light or self._in_a_row >= LIGHT_IN_A_ROW):
            self._in_a_row = 0
            return self.busy.popleft(), FRAMES_IF_BUSY
        self._in_a_row += 1
        return self.light.popleft(), FRAMES_IF_LIGHT
