"""What the node's event loop and the sessions of programs need of each other."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from vsync.ipc.framing import PROTOCOL_VERSION
from vsync.ipc.lease_page import LeasePage
from vsync.service import Credentials

MAX_UNSENT = 16 << 20  #: bytes; a client that leaves more than this unread is disconnected

#: The frames of recent pushes, by service, kind and ``id`` of the data, because many sessions may get the same one.
#: Each has its data with it, so that no other object can get that id.
Encoded = dict[tuple[str, str, int], tuple[bytes, Any]]
LARGE_PUSH = 16 << 10  #: bytes


def still_shared(encoded: Encoded) -> Encoded:
    """Return the frames to keep after a list of outputs: a large push reaches its sessions in many portions."""
    return dict([each for each in encoded.items() if len(each[1][0]) >= LARGE_PUSH][-2:])


class Session(ABC):
    """The node's end of a session: a socket, or a channel in the same process. Frames wait until ``flush``."""

    number = 0
    end_code = ""  #: why it ends, unless its client has closed it
    strict = False  #: the client wants its slips refused
    page: LeasePage | None = None  #: ``None`` in the same process
    _put: Callable[[list[Any]], object]  #: queues a frame

    def welcome(self, body: Mapping[str, Any]) -> None:
        """Queue the first frame."""
        page = self.page.path if self.page else None
        strict = {"strict": True} if self.strict else {}
        self._put(["welcome", PROTOCOL_VERSION, {**body, "session": self.number, "page": page, **strict}])

    def reply(self, rid: int, ok: bool, data: Any) -> None:
        """Queue the reply to request ``rid``."""
        self._put([rid, ok, data])

    def push(self, service: str, kind: str, data: Any, encoded: Encoded) -> None:
        """Queue an unsolicited event."""
        self._put([0, service, kind, data])

    def hold(self, held: bool) -> None:  # noqa: B027 - the program that runs a node is never held
        """Take no more requests of this session, or take them again."""

    @abstractmethod
    def lease(self, generation: int, deadline: int) -> None:
        """Publish until when the session's locks are valid."""

    @abstractmethod
    def flush(self) -> None:
        """Send what is queued, as far as the client takes it."""

    @abstractmethod
    def end(self, code: str, text: str) -> None:
        """Close the session from the node's side, with a last frame that says why."""


class SessionHost(Protocol):
    """The node, for sessions that its own thread serves."""

    releasing: frozenset[tuple[str, str]]  #: service and verb of the requests that no limit refuses

    def new_session(self) -> int:
        """A number that no other session of this node has had."""
        ...

    def session_opened(self, session: Session, who: Credentials) -> None:
        """A client has greeted; must begin with ``session.welcome``."""

    def session_request(self, session: int, rid: int, service: str, verb: str, args: dict[str, Any]) -> None:
        """A well-formed request."""

    def session_reply(self, session: int, rid: int, ok: bool, data: Any) -> None:
        """Reply to a request that no service gets."""

    def session_hung_up(self, session: int) -> None:
        """A local client has closed its socket itself, or has ended, and its lease page says so."""

    def session_closed(self, session: int, code: str = "") -> None:
        """The session is over; called once. ``code`` is for ``Service.interrupted``, if that applies."""


class LocalHost(SessionHost, Protocol):
    """The node, for other threads of its process."""

    def adopt(self, session: Session) -> None:
        """Send the session a last frame when the node ends. Raises ``NotConnected`` if it has ended already."""

    def post(self, call: Callable[[], None]) -> None:
        """Let the node's thread make this call. Raises ``NotConnected`` if the node has ended."""
