"""Sessions of the client library with simulated nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from tests.lab.ring.simulator.plugin import Plugin
from vsync.client.session_groups import SessionGroups
from vsync.ipc.channel import Channel
from vsync.service import Credentials

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode


class SimSession(Channel):
    """A channel without a thread. ``groups`` has what it has joined."""

    def __init__(self, node: SimNode, number: int, pid: int = 0, remote: bool = False) -> None:
        super().__init__()
        self.node = node
        self.number = number
        self.groups = SessionGroups(self)
        last_heard = node.clock if remote else None
        node.admit(
            number, Credentials(pid or number, 0, 0, f"program {number}", strict=True, last_heard=last_heard)
        )

    def take(self, frame: list[Any]) -> None:
        """The node has sent a reply or a push."""
        if (frame[1] is False or frame[1:3] == ["node", "refused"]) and "argument" in frame[-1]:
            raise AssertionError(f"the node has refused a request of the client: {frame[-1]['message']}")
        self._handle(frame)

    def lease_deadline(self) -> tuple[int, int]:
        return 0, 0

    def _transmit(self, rid: int, service: str, verb: str, args: Mapping[str, Any]) -> None:
        self.node.request(self.number, rid, service, verb, args)

    def _release(self) -> None:
        if self.node.up:
            self.node.close_session(self.number)


class SessionsPlugin(Plugin):
    """Gives its ``sessions`` their frames. Their numbers begin behind ``first``, apart from other plug-ins'."""

    def __init__(self, first: int) -> None:
        self.sessions: dict[int, SimSession] = {}
        self._number = first

    def connect(self, node: SimNode, pid: int = 0, remote: bool = False) -> SimSession:
        """Open a session. Without a ``pid`` it is that of a new process."""
        self._number += 1
        session = self.sessions[self._number] = SimSession(node, self._number, pid, remote)
        return session

    def disconnect(self, session: SimSession) -> None:
        """End a session."""
        del self.sessions[session.number]
        session.close()

    def stopped(self, node: SimNode) -> None:
        for session in [session for session in self.sessions.values() if session.node is node]:
            self.disconnect(session)

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        if (ours := self.sessions.get(session)) and ours.node is node:
            ours.take([rid, ok, data])

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        if (ours := self.sessions.get(session)) and ours.node is node:
            ours.take([0, service, kind, data])
