"""Programs on every node join, leave and send to process groups with the client library; ``rules`` judges what they
read.
"""

from __future__ import annotations

from collections import Counter
from contextlib import nullcontext
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from tests.lab.ring.bounds import idle_safe
from tests.lab.ring.groups.rules import GroupRules, payload
from tests.lab.ring.groups.sessions import SessionsPlugin, SimSession
from vsync.client import inbox
from vsync.client.events import Message, Process, View
from vsync.client.membership import Membership
from vsync.errors import NotConnected, RequestFailed
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster
    from tests.lab.ring.simulator.host import SimNode


FIRST_SESSION = 1_000  #: smaller numbers are of the recorder and of other plug-ins
NAMES = ("red", "green", "blue")


class _Member(Membership):
    """A membership, and what its program remembers."""

    process: Process  #: what it must be in views
    joined = False
    leaving = False
    is_removed = False  #: it has left too many events unread
    sent: list[bytes]

    def ask(self, verb: str, args: dict[str, Any], on_reply: Any) -> None:
        self._channel.request("group", verb, args, on_reply)

    def send_and_wait(self, data: bytes, order: str, on_reply: Any) -> None:
        self.ask("send", self._send_args(data, order), on_reply)


class GroupPlugin(SessionsPlugin):
    """A program acts every ``interval`` µs on average; what it does is drawn from the seed."""

    def __init__(self, seed: int, interval: int, overflows: bool = False) -> None:
        super().__init__(FIRST_SESSION)
        self.rules = {name: GroupRules(name) for name in NAMES}
        self.met = Counter[str]()  #: how often each situation has come
        self._seed = seed
        self._rng = Random(f"groups/{seed}")
        self._overflows = Random(f"groups/overflows/{seed}") if overflows else None
        self._interval = interval
        self._active = True
        self._joins = Counter[tuple[int, str]]()  # by session and group
        self._waiting: dict[object, str] = {}  # requests without a reply

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        cluster.scheduler.sometime(self._rng, self._interval, self._act)

    def started(self, node: SimNode) -> None:
        if (self._seed + node.id) % 2:  # this node is often behind, as if it had thousands of groups
            node.core.groups.backlog.portion, node.core.groups.backlog.pause = 1, self._interval // 16 + 1

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    def disconnect(self, session: SimSession) -> None:
        for member in _members(session):
            self.rules[member.name].ended.add(member.process)
            member._arrived.listeners.clear()
        super().disconnect(session)

    # -- what the programs do

    def burst(self) -> None:
        """Let many programs act at once."""
        for _ in range(5 * len(self.cluster.nodes)):
            self._act_once()

    def _act(self) -> None:
        if self._active:
            self.cluster.scheduler.sometime(self._rng, self._interval, self._act)
            self._act_once()

    def _act_once(self) -> None:
        rng = self._rng
        node = self.cluster.nodes[rng.choice(sorted(self.cluster.nodes))]
        if not node.up or node.leaving:
            return
        sessions = [session for session in self.sessions.values() if session.node is node]
        if not sessions or (len(sessions) < 3 and rng.random() < 0.1):
            sessions.append(self.connect(node))
        session, name = rng.choice(sessions), rng.choice(NAMES)
        member = session.groups.groups.get(name)
        if rng.random() < 0.03:
            self.disconnect(session)
        elif not isinstance(member, _Member):
            self._join(session, name)
        elif member.joined and not member.leaving:
            self._leave(session, member) if rng.random() < 0.08 else self._send(member)

    def _join(self, session: SimSession, name: str) -> None:
        """Odd sessions have no data, so the rules could not tell their second membership from their first."""
        number, node = session.number, session.node
        self._joins[number, name] += 1
        if number % 2 and self._joins[number, name] > 1:
            return
        data = None if number % 2 else f"{number} in {name}, {self._joins[number, name]}".encode()
        member = session.groups.new_group(_Member, name)
        member.process, member.sent = Process(node.id, number, f"program {number}", number, "", data), []
        member._arrived.listeners.add(partial(self._read, member))
        verb, args = session.groups.join(member, data, None)

        def joined(error: Exception | None) -> None:
            member.joined = error is None
            if error is not None:
                session.groups.forget(member)

        member.ask(verb, {**args, "changes": number % 3 > 0}, self._awaited(member, "join", joined))

    def _leave(self, session: SimSession, member: _Member) -> None:
        def left(error: Exception | None) -> None:
            member.leaving = member.is_removed
            if error is None and not member.is_removed:
                self._check_own(member)
                session.groups.forget(member)

        if member._send_buffer.is_idle():
            member.leaving = True
            self.rules[member.name].leaving.add(member.process)
            member.ask("leave", {"group": member.name}, self._awaited(member, "leave", left))

    def _send(self, member: _Member) -> None:
        rng, process = self._rng, member.process
        order = rng.choice(("agreed", "safe"))
        wait = member._send_buffer.is_idle() and rng.random() < 0.5
        for _ in range(1 if wait else rng.choice((1, 1, 3))):
            self.met["sent"] += 1
            data = payload(f"{process.session}/{member.name}", self.met["sent"], order == "safe")
            member.sent.append(data)
            if wait:
                answered = partial(self._answered, member, data, bool(member.view and member.view.primary))
                member.send_and_wait(data, order, self._awaited(member, "send", answered))
            else:
                member._send_buffer.put(data, order)
        if self._seed % 10 == 9 and rng.random() < 0.3:  # as a node does before it stops
            member.ask("flush", {}, self._awaited(member, "flush", self._flushed))

    def _flushed(self, error: Exception | None) -> None:
        self.met["flushes" if error is None else "flushes that failed"] += 1

    def _awaited(self, member: _Member, verb: str, then: Any) -> Any:
        key = object()
        self._waiting[key] = f"session {member.process.session} waits for its {verb} in group {member.name!r}"

        def on_reply(_: object, error: Exception | None) -> None:
            del self._waiting[key]
            if not isinstance(error, NotConnected):
                then(error)

        return on_reply

    # -- what they are told

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """In some seeds, an event now and then finds no room. Its member must then leave the group."""
        ours = self.sessions.get(session) if service == "group" and self._active else None
        member = ours.groups.groups.get(data.get("group")) if ours else None
        may_overflow = isinstance(member, _Member) and member.view is not None
        is_full = may_overflow and self._overflows is not None and self._overflows.random() < 0.01
        with patch.object(inbox, "MAX_UNREAD", 0) if is_full else nullcontext():
            super().push(node, session, service, kind, data)

    def _read(self, member: _Member) -> None:
        rules = self.rules[member.name]
        if member.is_removed:
            return
        member.is_removed = member._gone is not None  # first, because the end of the stream calls this again
        try:
            while isinstance(event := member._take(0), View | Message):
                if member.me != member.process:
                    raise Violation("CPG-G1", f"{member.process} takes itself for {member.me}")
                rules.read(rules.reader(member.me), event)
                self._count(member, event)
        except RequestFailed as error:
            if error.code != "slow" or not member.is_removed:
                raise
            self.met["members that were too slow"] += 1
            member.leaving = True
            rules.leaving.add(member.process)

    def _count(self, member: _Member, event: View | Message) -> None:
        assert member.view is not None
        if isinstance(event, Message):
            self.met["messages behind a transitional view"] += member.view.transitional
            self.met["messages of lost members"] += event.sender not in member.view.members
        else:
            self.met["merged views"] += len(event.parts) > 1

    def _answered(self, member: _Member, data: bytes, in_primary: bool, error: Exception | None) -> None:
        rules, code = self.rules[member.name], getattr(error, "code", "")
        self.met["sends that are not safe"] += code == "not_safe"
        if member.is_removed:
            return
        if error is None:
            rules.confirmed(rules.reader(member.me), data, in_primary)
        elif error is not None and code != "not_safe":
            member.sent.remove(data)

    def _check_own(self, member: _Member) -> None:
        delivered = self.rules[member.name].reader(member.me).delivered
        if missing := [data for data in member.sent if data not in delivered]:
            raise Violation("CPG-G2", f"group {member.name}: {member.me} never gets its own {missing[0]!r}")

    # -- the end

    def settled(self, cluster: SimCluster) -> str:
        for text in self._waiting.values():
            return text
        for node in (node for node in cluster.nodes.values() if node.up):
            groups = node.core.groups
            if groups.backlog.queues or groups.clients.unsent or groups.stream.merge:
                return f"node {node.id} has deferred work on groups"
        members = [member for session in self.sessions.values() for member in _members(session)]
        if any(member.is_removed for member in members):
            return "a slow member has not left"
        return "" if all(member._send_buffer.is_idle() for member in members) else "messages wait for a node"

    def _await_safe_messages(self, cluster: SimCluster, members: list[_Member]) -> None:
        """A node may have accepted a SAFE message just before the end. It gets the time that EVS-E25 allows."""

        def is_waiting(member: _Member) -> bool:
            rules = self.rules[member.name]
            reader = rules.reader(member.me)
            return rules.is_behind(reader) or any(data not in reader.delivered for data in member.sent)

        until = cluster.scheduler.now + idle_safe(cluster.options)
        while any(map(is_waiting, members)) and cluster.scheduler.step(until):
            pass

    def finish(self, cluster: SimCluster) -> None:
        members = [member for session in self.sessions.values() for member in _members(session)]
        self._await_safe_messages(cluster, members)
        for member in members:
            self._check_own(member)
        for name, rules in self.rules.items():
            living = [member for member in members if member.name == name]
            rules.finish([each.me for each in living])
        expected = sorted((member.name, member.me.node, member.me.session) for member in members)
        for node in cluster.nodes.values():
            listed = node.core.status()["services"]["group"]
            found = sorted((name, row["node"], row["session"]) for name in NAMES for row in listed.get(name, ()))
            if found != expected:
                raise Violation("CPG-G3", f"node {node.id} lists the members {found}, not {expected}")


def _members(session: SimSession) -> list[_Member]:
    return [member for member in session.groups.groups.values() if isinstance(member, _Member)]
