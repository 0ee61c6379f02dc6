"""The rules for the order in which a node passes the requests that it has read to its services.

ORDER   The requests of a session keep their order, and its end does not overtake them.
EXEMPT  Only new work waits, and whatever follows it in its session. The release of a single lock, KEEP and RESUME
        are not new work.
TURNS   While a user waits for a turn, no other user gets ahead by more than one large request. A timeout is a turn.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from tests.lab.ring.simulator.host import SimNode
from vsync.service import Service
from vsync.testing.evs_views import Violation

NEW_LOCKS = frozenset({"lock", "lock_all"})
_OTHER_WORK = frozenset({"unlock_all", "count", "join", "join_owned", "send", "write", "piece"})


def _is_new(verb: str, args: Mapping[str, Any]) -> bool:
    is_conversion = verb == "convert" and bool(args["mode"])
    return verb in NEW_LOCKS or verb in _OTHER_WORK or is_conversion


class OrderRules:
    """Watches the present process of a node."""

    def __init__(self, node: SimNode, met: Counter[str]) -> None:
        self.waiting: dict[int, deque[tuple[str, Mapping[str, Any]]]] = {}  #: by session
        self.progress_at = 0  #: when new work was last passed on, or began to wait
        self._node, self._met, core = node, met, node.core
        self._overtaken: dict[int, Counter[int]] = {}  # by user: the turns of others since its last one
        self._largest = 1  # the locks in one request, or what a write counts for
        vars(core).update(
            request=partial(self._read, core.request), takes_turn=partial(self._takes_turn, core.takes_turn)
        )
        for service in core.by_name.values():
            self._watch(service)

    def _watch(self, service: Service) -> None:
        vars(service).update(request=partial(self._passed_on, service.request))
        for end in ("hung_up", "interrupted", "close"):
            vars(service)[end] = partial(self._ended, getattr(service, end))

    def _read(
        self, request: Callable[..., None], session: int, rid: int, service: str, verb: str,
        args: Mapping[str, Any], now: int,
    ) -> None:  # fmt: skip
        if not self.waiting:
            self.progress_at = self._node.cluster.scheduler.now
        is_first = session not in self.waiting
        self.waiting.setdefault(session, deque()).append((verb, args))
        request(session, rid, service, verb, args, now)
        if is_first and session in self.waiting and not _is_new(verb, args):
            raise Violation("EXEMPT", f"node {self._node.id} lets {verb} of session {session} wait")
        if is_first and session not in self.waiting and self.waiting and verb in ("unlock", "keep", "resume"):
            self._met[f"{verb} passed waiting requests"] += 1

    def _passed_on(
        self, request: Callable[..., None], session: int, rid: int, verb: str, args: Mapping[str, Any], now: int
    ) -> None:
        queue = self.waiting.get(session, deque())
        if not any(each is args for _, each in queue):  # the service calls itself
            request(session, rid, verb, args, now)
            return
        if queue.popleft()[1] is not args:
            raise Violation("ORDER", f"node {self._node.id}: {verb} of session {session} has overtaken a request")
        if not queue:
            del self.waiting[session]
        if _is_new(verb, args):
            self.progress_at = self._node.cluster.scheduler.now
            states = self._node.core.states
            write = states.new_work(verb, args) + states.further_work(verb, args)
            self._largest = max(self._largest, len(args.get("locks", ())), write)
            self._count_turn(self._node.core.sessions[session].uid)
        request(session, rid, verb, args, now)

    def _takes_turn(
        self, takes_turn: Callable[..., bool], session: int, work: int, wake: Callable[[], bool]
    ) -> bool:
        def in_its_turn() -> bool:
            self.progress_at = self._node.cluster.scheduler.now
            self._largest = max(self._largest, work)
            self._met["timeout waited for its turn"] += 1
            if who is not None:
                self._count_turn(who.uid)
            return wake()

        who = self._node.core.sessions.get(session)
        return takes_turn(session, work, in_its_turn)

    def _count_turn(self, user: int) -> None:
        sessions = self._node.core.sessions
        others = {sessions[each].uid for each, queue in self.waiting.items() if _is_new(*queue[0])} - {user}
        self._overtaken = {other: self._overtaken.get(other, Counter()) for other in sorted(others)}
        for other, turns in self._overtaken.items():
            turns[user] += 1
            if turns[user] > self._largest + 1:
                raise Violation("TURNS", f"node {self._node.id}: user {user} keeps overtaking user {other}")

    def _ended(self, end: Callable[..., None], session: int, *more: Any) -> None:
        if session in self.waiting:
            raise Violation("ORDER", f"node {self._node.id}: the end of session {session} overtakes its requests")
        end(session, *more)
