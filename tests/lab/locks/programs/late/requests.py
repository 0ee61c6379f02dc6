"""A record of when each name was last requested in each mode, by any client. Times are those of the scheduler."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dlm.protocol.modes import COMPATIBLE, EX, MODES, NL, PW
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.simulated_clients import join_name
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin

SAMPLES_PER_LEASE = 4


def yields(held: int, asked: int) -> bool:
    """True if an overdue lock has to expire for a request. PW, EX and NL vouch for a value block or keep it."""
    return held in (NL, PW, EX) or not COMPATIBLE[held][asked]


@dataclass(slots=True)
class Request:
    """The request for one name. A conversion counts too."""

    name: bytes
    mode: int
    lock: tuple[int, int]  #: The session and the handle.
    node: SimNode
    incarnation: int  #: Of that node, when the request arrived.
    began: int
    is_answered: bool = False
    ended: int | None = None  #: Since then, no table can have it.


class Requests(Plugin):
    """The requests of one run."""

    def __init__(self, world: Programs) -> None:
        self._world = world
        self.on_answered: Callable[[Sequence[Request], bool, Any], object] = lambda *_: None
        self._by_name: defaultdict[bytes, list[Request]] = defaultdict(list)
        self._names: dict[tuple[int, int], bytes] = {}  #: By session and handle.
        self._unanswered: dict[tuple[int, int], list[Request]] = {}  #: By session and request.
        self._open: list[Request] = []

    def since(self, name: bytes, time: int) -> list[Request]:
        """Return the requests for a name that a table may have had at this time or later."""
        return [each for each in self._by_name.get(name, ()) if each.ended is None or each.ended >= time]

    def begin(self, cluster: SimCluster) -> None:
        """Start sampling."""
        self._sample()

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Any client has sent a request, perhaps with wrong arguments."""
        if verb not in ("lock", "lock_all", "convert", "resume") or not isinstance(first := args.get("h"), int):
            return
        rows = args.get("locks") if verb == "lock_all" else [(args.get("name"), args.get("mode"))]
        rows = [row for row in rows if isinstance(row, list | tuple) and len(row) > 1] if type(rows) is list else []
        now, found = self._world.cluster.scheduler.now, []
        is_request = verb != "resume" and not args.get("orphan")
        for h, (name, mode, *_) in enumerate(sorted(rows, key=lambda row: _as_bytes(row[0])), first):
            if verb != "convert":
                self._names[session, h] = join_name(str(args.get("space", "default")), _as_bytes(name))
            if is_request and mode in MODES and (key := self._names.get((session, h))) is not None:
                found.append(Request(key, mode, (session, h), node, node.incarnation, now))
                self._by_name[key].append(found[-1])
        self._unanswered.setdefault((session, rid), []).extend(found)
        self._open += found

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Record a reply."""
        if requests := self._answer(session, rid):
            self.on_answered(requests, ok, data)

    def closed(self, node: SimNode, session: int) -> None:
        """Record the end of a session."""
        for key in [key for key in self._unanswered if key[0] == session]:
            self._answer(*key)

    def _answer(self, session: int, rid: int) -> list[Request]:
        requests = self._unanswered.pop((session, rid), [])
        for request in requests:
            request.is_answered = True
        return requests

    def _sample(self) -> None:
        """A request outlasts its reply or its node until its withdrawal, or a view, has been ordered."""
        cluster = self._world.cluster
        serving = {node: door.locker for node, door in self._world.doors.items() if door.serves()}
        for request in self._open:
            node = request.node
            if node.up and node.incarnation == request.incarnation:
                is_over = request.is_answered and node.id in serving and not len(serving[node.id].replica.outbox)
            else:
                members = [locker.table.members.get(node.id) for locker in serving.values()]
                is_over = any(each is None or each.incarnation != request.incarnation for each in members)
            if is_over:
                request.ended = cluster.scheduler.now
        self._open = [request for request in self._open if request.ended is None]
        cluster.scheduler.after(cluster.options.timing.lease // SAMPLES_PER_LEASE, self._sample)


def _as_bytes(name: object) -> bytes:
    return name if isinstance(name, bytes) else str(name).encode()
