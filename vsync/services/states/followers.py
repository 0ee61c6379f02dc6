"""The programs at this node that follow a state, and their requests that have no reply yet.

All of it belongs to one view. A program asks again when it is told ``again`` or ``reset``, so the node repeats
nothing itself. A follower is sent only so much before it must ask for more, so a slow program holds no memory here.

A state may have thousands of followers, so whatever they are sent goes through a ``Backlog``. It has one queue for
each name, which keeps the order. Only the sending is deferred: what a request finds here is always up to date.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple

from vsync.errors import Backpressure, RequestFailed
from vsync.service import Host
from vsync.services.groups.deferred_work import Backlog, Job
from vsync.services.groups.table import BYTES_PER_UNIT
from vsync.services.states.messages import Place

SERVICE = "states"
CREDIT_BYTES = 2 << 20
PUSH_BYTES = 200  #: counted for each push besides its entry
#: Of one state. Beyond that the credits end, because a plan replaces any number of pushes. Nothing else would limit
#: the delay: writers at other nodes do not wait for this one.
WAITING_PUSHES = 50_000
SKIPPED_PER_UNIT = 32  #: followers that get no push, for ``Backlog``
MAX_UNANSWERED = 64  #: requests of one session about one name
#: A portion that is so late shows that the node is short of CPU time. It then rests for a multiple of the
#: delay, which leaves most of its time to the token and to other users.
SLOW_US, RESTS, LONGEST_REST_US = 20_000, 3, 500_000

Outcome = Mapping[str, Any] | RequestFailed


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
    index: int  #: of the last entry that it has been told about
    credit: int  #: bytes that it may still be sent


@dataclass(slots=True)
class _Audience:
    index: int = 0  # of the last confirmed entry
    followers: dict[int, Follower] = field(default_factory=dict)  # by session
    #: Its view has ended. The next plans have the entries that still wait, and a new ring needs the node's time.
    is_outdated: bool = False


class Followers:
    """The methods that send something are called only for confirmed changes."""

    def __init__(self, host: Host) -> None:
        self.by_name: dict[str, _Audience] = {}
        self.backlog = Backlog(lambda: host.cpus)
        self.backlog.portion = (self.backlog.portion + 1) // 2  # the same turn may have a portion of the groups
        self._host, self._has_rested = host, False
        self._unanswered: dict[str, dict[int, list[int]]] = {}  # by name and session

    def fire(self, now: int) -> None:
        """Send the next portion, if it is due."""
        if (due := self.backlog.due) is None or now < due:
            return
        self._has_rested = now - due > SLOW_US and not self._has_rested
        if self._has_rested:
            self.backlog.due = now + min(RESTS * (now - due), LONGEST_REST_US)
        else:
            self.backlog.fire(now)

    def _send(self, name: str, job: Job, size: int) -> None:
        # Otherwise each request of a member would start another portion, and one turn of the loop would have many.
        self.backlog.add(name, job, self._host.now, size, hurries=False)

    def of(self, request: Request) -> Follower:
        """Return the follower that has made a request. Raises ``RequestFailed``."""
        audience = self.by_name.get(request.name)
        if audience is None or request.session not in audience.followers:
            raise RequestFailed("again", f"this session does not follow {request.name!r}")
        return audience.followers[request.session]

    def confirmed_index(self, request: Request, before: Follower) -> Outcome:
        """Return the reply to a read, which was asked for by ``before``."""
        audience = self.by_name.get(request.name)
        now = audience and audience.followers.get(request.session)
        if audience and now and (now.generation, now.reloads) == (before.generation, before.reloads):
            return {"index": audience.index}
        return RequestFailed("again", "the state has changed in the meantime")

    def add(self, request: Request, follower: Follower) -> None:
        """Begin to send entries, or begin again."""
        audience = self.by_name.setdefault(request.name, _Audience())
        audience.index, audience.followers[request.session] = follower.index, follower

    def remove(self, session: int, name: str) -> None:
        """A program has left."""
        if (
            (audience := self.by_name.get(name))
            and audience.followers.pop(session, None)
            and not audience.followers
        ):
            del self.by_name[name]

    def publish(self, name: str, index: int, entry: bytes) -> None:
        """Send a new entry."""
        if audience := self.by_name.get(name):
            audience.index = index
            self._send(name, partial(self._push_entry, audience, index, entry), len(entry))

    def _push_entry(self, audience: _Audience, index: int, entry: bytes, name: str) -> Iterator[int]:
        if audience.is_outdated:  # it counts as no work, so it must not look at each follower
            return
        # Pushes of the same object share one frame.
        usual, last = {"group": name, "entry": entry, "last": False}, {"group": name, "entry": entry, "last": True}
        followers = audience.followers
        is_behind = (audience.index - index) * len(followers) > WAITING_PUSHES
        # One that has begun since then has the entry in its plan.
        due = [(session, each) for session, each in followers.items() if each.credit > 0 and each.index < index]
        yield (len(followers) - len(due)) // SKIPPED_PER_UNIT
        for session, follower in takewhile(lambda _: not audience.is_outdated, due):
            follower.credit = 0 if is_behind else follower.credit - len(entry) - PUSH_BYTES
            self._host.push(session, SERVICE, "entry", usual if follower.credit > 0 else last)
            yield 1 + len(entry) // BYTES_PER_UNIT

    def reset(self, names: Iterable[str]) -> None:
        """Let the programs of these states begin again."""
        gone = {name: self.by_name.pop(name) for name in names if name in self.by_name}
        self.backlog.sweep(
            gone, lambda name: self._push_all(gone[name].followers, "reset", {}, name), self._host.now
        )

    def _push_all(self, sessions: Iterable[int], kind: str, data: Mapping[str, Any], name: str) -> Iterator[int]:
        data = {"group": name, **data}
        for session in list(sessions):
            self._host.push(session, SERVICE, kind, data)
            yield 1

    # -- requests

    @property
    def are_waiting(self) -> bool:
        """True if a request has no reply yet."""
        return bool(self._unanswered)

    def expect(self, request: Request) -> None:
        """Note a request that ``answer`` will be called for. Raises ``Backpressure``."""
        rids = self._unanswered.setdefault(request.name, {}).setdefault(request.session, [])
        if len(rids) >= MAX_UNANSWERED:
            raise Backpressure(f"{MAX_UNANSWERED} requests about {request.name!r} are already waiting")
        rids.append(request.rid)

    def answer(self, request: Request, outcome: Outcome, size: int = 0) -> None:
        """Reply, unless a new view has already done so. ``size``: about how many bytes a large result has."""
        if self.forget(request):
            self._send(request.name, partial(self._reply, request, outcome, size), size)

    def _reply(self, request: Request, outcome: Outcome, size: int, _: str) -> Iterator[int]:
        if isinstance(outcome, RequestFailed):
            self._host.refuse(request.session, request.rid, outcome.code, outcome.message)
        else:
            self._host.reply(request.session, request.rid, outcome)
        yield size // BYTES_PER_UNIT

    def forget(self, request: Request) -> bool:
        """Reverse ``expect``, and return whether the request was waiting."""
        session, rid, name = request
        sessions = self._unanswered.get(name, {})
        if rid not in (rids := sessions.get(session, [])):
            return False
        rids.remove(rid)
        if not rids:
            del sessions[session]
        if not sessions:
            del self._unanswered[name]
        return True

    def explain(self, text: str) -> None:
        """Tell those who wait why, so that a timeout can name the cause."""

        def push(name: str) -> Iterator[int]:
            return self._push_all(self._unanswered.get(name, ()), "obstacle", {"text": text}, name)

        self.backlog.sweep(self._unanswered, push, self._host.now)

    def end_view(self) -> None:
        """Nothing that waits will be confirmed in the view in which it was asked."""

        def refuse(name: str) -> Iterator[int]:
            for session, rids in unanswered[name].items():
                for rid in rids:
                    self._host.refuse(session, rid, "again", "the view has changed")
                yield len(rids)

        for audience in self.by_name.values():
            audience.is_outdated = True
        self.reset(list(self.by_name))
        unanswered, self._unanswered = self._unanswered, {}
        self.backlog.sweep(unanswered, refuse, self._host.now)
