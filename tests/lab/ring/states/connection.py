"""How a program reaches its node: frames that take time or are lost, and the attempts to reconnect."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import msgpack

from tests.lab.ring.groups.sessions import SimSession
from tests.lab.ring.states.runtime import SECOND
from vsync.client import connection
from vsync.errors import NotConnected
from vsync.ipc.channel import Channel

if TYPE_CHECKING:
    from tests.lab.ring.states.program import Program

RETRY = 40_000  #: µs between two attempts to connect


class Connection(SimSession):
    """A session whose frames wait, as in a socket, until the program reads them."""

    def __init__(self, program: Program, number: int) -> None:
        super().__init__(program.node, number, program.number, program.moves)
        self.program, self.welcome = program, {"cluster": "simulated"}
        self.unread: deque[list[Any]] = deque()
        self.is_open = True  #: at the node; the program learns of the end only after the unread frames
        self._scheduler = program.runtime.scheduler
        self._will_read = False
        self._delayed: list[tuple[Any, ...]] | None = None  # requests, while the path is stuck

    def get_stuck(self, duration: int) -> None:
        """The program soon gives the connection up, but its last requests still reach the node, much later."""
        if self.is_open and self._delayed is None:
            self._delayed = []
            self._scheduler.after(1_000, self._give_up)
            self._scheduler.after(duration, self._come_unstuck)

    def _give_up(self) -> None:
        if not self.program.runtime.is_halted:
            self._end("the node does not answer")

    def _come_unstuck(self) -> None:
        delayed, self._delayed = self._delayed, None
        for request in delayed or ():
            self._transmit(*request)
        self.hang_up()

    def take(self, frame: list[Any]) -> None:
        if self._delayed is not None:
            return
        self.unread.append(msgpack.unpackb(msgpack.packb(frame), strict_map_key=False))
        self._read_soon()

    def hang_up(self, lost_frames: int = 0) -> None:
        """The node's end closes. The last ``lost_frames`` never arrive."""
        for _ in range(lost_frames):
            self.unread.pop()
        self._delayed = None
        self._release()
        self._read_soon()

    def _read_soon(self) -> None:
        if not self._will_read:
            self._will_read = True
            self._scheduler.after(self.program.latency, self._read)

    def _read(self) -> None:
        self._will_read = False
        if self.program.runtime.is_halted:
            return
        while self.unread and self.end_reason is None:
            super().take(self.unread.popleft())
        if not self.is_open:
            self._end("the connection was lost")

    def _transmit(self, rid: int, service: str, verb: str, args: Mapping[str, Any]) -> None:
        if self._delayed is not None:
            self._delayed.append((rid, service, verb, args))
        elif self.is_open:
            super()._transmit(rid, service, verb, msgpack.unpackb(msgpack.packb(args)))

    def _release(self) -> None:
        if self.is_open and self._delayed is None:
            self.is_open = False
            del self.program.world.sessions[self.number]
            super()._release()


class SimDialer(connection.Connection):
    """The library's dialer under the simulator's clock. Its node leaves no note about a restart."""

    def __init__(self, program: Program, first: Connection) -> None:
        super().__init__("/simulated", "program")
        self._program, self._socket = program, ""
        self._begin(first)

    def pause_s(self) -> float:
        return RETRY / SECOND

    def _new_driver(self) -> Any:
        return self._program.runtime

    async def _connect(self, target: object) -> Channel:
        if (session := self._program.dial()) is None:
            raise NotConnected("the node is not running")
        return session
