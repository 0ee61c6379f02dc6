"""A simulated node behind the daemon's own Unix socket, so that every client can use it unchanged.

A client compares the deadline of its lease with the real clock, which says nothing about simulated time. So its
page shows a deadline far ahead while the simulated lease lasts, and one long ago from the moment that it ends.
"""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

from vsync.helpers.clock import boot_us
from vsync.ipc.server import Server
from vsync.ipc.sessions import Session
from vsync.runtime.loop import welcome_of
from vsync.service import Credentials
from vsync.testing.simulator.host import SESSION, SimNode

__all__ = ["ServedNode"]

FAR_US = 7 * 86_400_000_000
REQUEST_US = 5_000  #: may pass until a reply, also while the clock is frozen: some replies need a short timer


class ServedNode:
    """The ``SessionHost`` of one incarnation of a simulated node."""

    def __init__(self, node: SimNode, socket: Path) -> None:
        self.node = node
        self.releasing = frozenset((each.name, verb) for each in node.core.services for verb in each.releasing)
        self._lease = next(each.lease for each in node.core.services if each.lease)
        self._numbers = itertools.count(SESSION + 1)
        self._sessions: dict[int, Session] = {}
        self._unsent: dict[int, Session] = {}
        self._published: dict[int, tuple[int, int]] = {}
        self._asked: dict[tuple[int, int], int] = {}  # when the requests without a reply came, oldest first
        self._far = boot_us() + FAR_US
        self.server = Server(socket, socket.parent, self)

    @property
    def has_lease(self) -> bool:
        """True while locks are valid here."""
        return self.node.clock() < self._lease(0)[1]

    def leeway(self) -> int:
        """Return what is left of ``REQUEST_US`` for the newest request without a reply."""
        return next(reversed(self._asked.values())) + REQUEST_US - self.node.clock() if self._asked else 0

    def publish(self) -> None:
        """Bring the lease pages up to date."""
        now = self.node.clock()
        for number, session in self._sessions.items():
            generation, deadline = self._lease(number)
            lease = generation, self._far if now < deadline else min(deadline, 1)
            if lease != (before := self._published.get(number)):
                self._published[number] = lease
                session.lease(*lease)
                if before is not None:  # a client sleeps until the former deadline, or until any push
                    self.push(number, "dlm", "lease", {})

    def flush(self) -> None:
        """Send what is queued."""
        while self._unsent:
            self._unsent.popitem()[1].flush()
        if self.node.core.under_way.held:
            for number in self.node.core.release_sessions():
                if number in self._sessions:
                    self._sessions[number].hold(False)

    def push(self, session: int, service: str, kind: str, data: Any) -> None:
        """Queue a push, if the client is still there."""
        if (target := self._sessions.get(session)) is not None:
            target.push(service, kind, data, {})
            self._unsent[session] = target

    def close(self) -> None:
        """End all sessions. The core hears nothing of it."""
        self._sessions.clear()
        self.server.close("stopped", "the test has stopped this node")

    # -- SessionHost

    def new_session(self) -> int:
        return next(self._numbers)

    def session_opened(self, session: Session, who: Credentials) -> None:
        self._sessions[session.number] = self._unsent[session.number] = session
        session.welcome(welcome_of(self.node.core))
        self.node.admit(session.number, who)

    def session_request(self, session: int, rid: int, service: str, verb: str, args: dict[str, Any]) -> None:
        if (service, verb) == ("node", "record"):
            self.session_reply(session, rid, False, {"code": "off", "message": "an in-memory node has no recorder"})
            return
        if rid:
            self._asked[session, rid] = self.node.clock()
        self.node.request(session, rid, service, verb, args)
        if session in self.node.core.under_way.held and session in self._sessions:
            self._sessions[session].hold(True)

    def session_reply(self, session: int, rid: int, ok: bool, data: Any) -> None:
        self._asked.pop((session, rid), None)
        if rid and (target := self._sessions.get(session)) is not None:
            target.reply(rid, ok, data)
            self._unsent[session] = target

    def session_hung_up(self, session: int) -> None:
        """A client has closed its socket itself."""
        if self.node.up:
            self.node.hung_up(session)

    def session_closed(self, session: int, code: str = "") -> None:
        self._unsent.pop(session, None)
        self._published.pop(session, None)
        if self._sessions.pop(session, None) is not None:
            if code and self.node.up:
                self.node.interrupted(session, code)
            self.node.close_session(session)
