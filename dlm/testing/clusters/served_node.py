"""A simulated node behind the daemon's own Unix socket, so that every client can use it unchanged."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any, cast

from dlm.node.service import DlmService
from dlm.testing.clusters.simulated_pages import SimulatedPages
from vsync.ipc.server import Server
from vsync.ipc.sessions import Session
from vsync.runtime.loop import welcome_of
from vsync.service import Credentials
from vsync.testing.virtual_node import VirtualNode

REQUEST_US = 5_000  #: may pass until a reply, also while the clock is frozen: some replies need a short timer


class ServedNode:
    """The ``SessionHost`` of one incarnation of a simulated node."""

    def __init__(self, node: VirtualNode, socket: Path, pages: SimulatedPages) -> None:
        self.node = node
        self.behind: set[int] = set()  #: the sessions that have not yet answered ``announce_time``
        self._pages = pages
        self.releasing = frozenset((each.name, verb) for each in node.core.services for verb in each.releasing)
        self._lease = next(each.lease for each in node.core.services if each.lease)
        self._numbers = itertools.count(1)
        self._sessions: dict[int, Session] = {}
        self._unsent: dict[int, Session] = {}
        self._asked: dict[tuple[int, int], int] = {}  # when the requests without a reply came, oldest first
        self.server = Server(socket, socket.parent, self)

    @property
    def has_lease(self) -> bool:
        """True while locks are valid here."""
        return self.node.clock() < self._lease(0)[1]

    def leeway(self) -> int:
        """Return what is left of ``REQUEST_US`` for the newest request without a reply."""
        return next(reversed(self._asked.values())) + REQUEST_US - self.node.clock() if self._asked else 0

    def announce_time(self) -> set[int]:
        """Ask the clients to do what is due by the cluster's clock. Return the sessions that were asked.

        A client that still owes an answer is left out, because it is stopped or its event loop is blocked.
        """
        watching = cast(DlmService, self.node.core.by_name["dlm"]).kept.watching
        asked = (watching.keys() & self._sessions.keys()) - self.behind
        self.behind |= asked
        for number in asked:
            self.push(number, "dlm", "clock", {})
        return asked

    def publish(self) -> None:
        """Bring the lease pages up to date."""
        self._pages.note_keep_time(cast(DlmService, self.node.core.by_name["dlm"]).replica.keep.setting)
        for number, session in self._sessions.items():
            generation, deadline = self._lease(number)
            if self._pages.publish(session, generation, deadline and self.node.true_time(deadline)):
                self.push(number, "dlm", "lease", {})  # a client sleeps until the former deadline, or any push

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
        while self._sessions:
            self._pages.session_closed(self._sessions.popitem()[1])
        self.server.close("stopped", "the test has stopped this node")

    # -- SessionHost

    def new_session(self) -> int:
        return next(self._numbers)

    def session_opened(self, session: Session, who: Credentials) -> None:
        self._sessions[session.number] = self._unsent[session.number] = session
        self._pages.session_opened(session)
        session.welcome(welcome_of(self.node.core))
        self.node.admit(session.number, who)

    def session_request(self, session: int, rid: int, service: str, verb: str, args: dict[str, Any]) -> None:
        if (service, verb) == ("node", "record"):
            self.session_reply(session, rid, False, {"code": "off", "message": "an in-memory node has no recorder"})
            return
        if (service, verb) == ("dlm", "clock_seen"):
            self.behind.discard(session)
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
        if session in self._sessions:
            self._pages.forget(self._sessions[session])  # its page already says that its locks are invalid
        if self.node.up:
            self.node.hung_up(session)

    def session_closed(self, session: int, code: str = "") -> None:
        self._unsent.pop(session, None)
        self.behind.discard(session)
        if (closed := self._sessions.pop(session, None)) is not None:
            self._pages.session_closed(closed)
            if code and self.node.up:
                self.node.interrupted(session, code)
            self.node.close_session(session)
