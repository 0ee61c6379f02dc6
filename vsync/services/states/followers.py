"""The programs at this node that follow a state, and their requests that have no reply yet.

All of it belongs to one view. A program asks again when it is told ``again`` or ``reset``, so the node repeats
nothing itself. A follower is sent only so much before it must ask for more, so a slow program holds no memory here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from vsync.errors import Backpressure, RequestFailed
from vsync.service import Host
from vsync.services.states.messages import Place

SERVICE = "states"
CREDIT_BYTES = 2 << 20
PUSH_BYTES = 200  #: counted for each push besides its entry
MAX_UNANSWERED = 64  #: requests of one session about one name


class Request(NamedTuple):
    """A request of a local session."""

    session: int
    rid: int
    name: str


@dataclass(slots=True)
class Follower:
    """What a program was told when it began to follow. Its requests count only for that."""

    writer: bytes
    generation: Place
    reloads: int
    since: Place  #: see ``Former.since``
    index: int  #: of the last confirmed entry
    credit: int  #: bytes that it may still be sent


class Followers:
    """The methods that send something are called only for confirmed changes."""

    def __init__(self, host: Host) -> None:
        self.by_name: dict[str, dict[int, Follower]] = {}  #: then by session
        self._host = host
        self._unanswered: dict[tuple[int, str], list[int]] = {}  # by session and name

    def of(self, request: Request) -> Follower:
        """Return the follower that has made a request. Raises ``RequestFailed``."""
        follower = self.by_name.get(request.name, {}).get(request.session)
        if follower is None:
            raise RequestFailed("again", f"this session does not follow {request.name!r}")
        return follower

    def add(self, request: Request, follower: Follower) -> None:
        """Begin to send entries, or begin again."""
        self.by_name.setdefault(request.name, {})[request.session] = follower

    def remove(self, session: int, name: str) -> None:
        """A program has left."""
        if (followers := self.by_name.get(name)) and followers.pop(session, None) and not followers:
            del self.by_name[name]

    def publish(self, name: str, index: int, entry: bytes) -> None:
        """Send a new entry."""
        for session, follower in self.by_name.get(name, {}).items():
            follower.index = index
            if follower.credit > 0:
                follower.credit -= len(entry) + PUSH_BYTES
                self._host.push(
                    session, SERVICE, "entry", {"group": name, "entry": entry, "last": follower.credit <= 0}
                )

    def reset(self, names: Iterable[str]) -> None:
        """Let the programs of these states begin again."""
        for name in names:
            for session in self.by_name.pop(name, ()):
                self._host.push(session, SERVICE, "reset", {"group": name})

    # -- requests

    @property
    def are_waiting(self) -> bool:
        """True if a request has no reply yet."""
        return bool(self._unanswered)

    def expect(self, request: Request) -> None:
        """Note a request that ``answer`` will be called for. Raises ``Backpressure``."""
        rids = self._unanswered.setdefault((request.session, request.name), [])
        if len(rids) >= MAX_UNANSWERED:
            raise Backpressure(f"{MAX_UNANSWERED} requests about {request.name!r} are already waiting")
        rids.append(request.rid)

    def answer(self, request: Request, outcome: Mapping[str, Any] | RequestFailed) -> None:
        """Reply, unless a new view has already done so."""
        if not self.forget(request):
            return
        if isinstance(outcome, RequestFailed):
            self._host.refuse(request.session, request.rid, outcome.code, outcome.message)
        else:
            self._host.reply(request.session, request.rid, outcome)

    def forget(self, request: Request) -> bool:
        """Reverse ``expect``, and return whether the request was waiting."""
        key = request.session, request.name
        if request.rid not in (rids := self._unanswered.get(key, [])):
            return False
        rids.remove(request.rid)
        if not rids:
            del self._unanswered[key]
        return True

    def explain(self, text: str) -> None:
        """Tell those who wait why, so that a timeout can name the cause."""
        for session, name in self._unanswered:
            self._host.push(session, SERVICE, "obstacle", {"group": name, "text": text})

    def end_view(self) -> None:
        """Nothing that waits will be confirmed in the view in which it was asked."""
        self.reset(list(self.by_name))
        unanswered, self._unanswered = self._unanswered, {}
        for (session, _), rids in unanswered.items():
            for rid in rids:
                self._host.refuse(session, rid, "again", "the view has changed")
