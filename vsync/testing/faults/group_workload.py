"""Programs on every node join, leave and send to process groups; ``groups_rules`` checks what they are given."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from vsync.client.view_changes import ViewChange
from vsync.services.groups.backlog import Job
from vsync.testing.groups_rules import GroupRules
from vsync.testing.simulator.message_service import NOTE
from vsync.testing.simulator.plugin import Plugin
from vsync.testing.trace import Place
from vsync.types import Member, View

if TYPE_CHECKING:
    from vsync.testing.simulator.cluster import SimCluster
    from vsync.testing.simulator.host import SimNode

__all__ = ["GroupPlugin"]

FIRST_SESSION = 1_000  #: smaller numbers are of the recorder and of other plug-ins
NAMES = ("red", "green", "blue")


class GroupPlugin(Plugin):
    """Sessions come and go every ``interval`` µs on average; what they ask for is drawn from the seed."""

    def __init__(self, seed: int, interval: int) -> None:
        self.rules = {name: GroupRules() for name in NAMES}  # at a node, one group may be behind another
        self._seed = seed
        self._views: dict[tuple[int, str], ViewChange] = {}  # the last one, by session and group
        self._rng = Random(f"groups/{seed}")
        self._interval = interval
        self._active = True
        self._next = FIRST_SESSION
        self._rid = 0
        self._sessions: dict[int, dict[int, set[str]]] = {}  # by node: session -> groups it is in, as answered
        self._asked: dict[tuple[int, int], tuple[int, str, str]] = {}  # (node, rid): session, verb, group

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        cluster.trace.subscribe(Place, self._placed)
        self.cluster.scheduler.sometime(self._rng, self._interval, self._act)

    def _placed(self, event: Place) -> None:
        if event.group not in self.rules:
            return  # it is a group of another plug-in
        if event.view is not None:
            self.rules[event.group].viewed(event.who, event.view)
        else:
            self.rules[event.group].placed(event.who, event.position)

    def started(self, node: SimNode) -> None:
        self._sessions[node.id] = {}
        for rules in self.rules.values():
            rules.started(node.me)
        if (self._seed + node.id) % 2:  # this node is often behind, as if it had thousands of groups
            node.core.groups.backlog.portion, node.core.groups.backlog.pause = 1, self._interval // 16 + 1
        _tap(node)

    def stopped(self, node: SimNode) -> None:
        sessions = self._sessions.pop(node.id, {})
        for rules in self.rules.values():
            rules.stopped(node.me)
            for session in sessions:
                rules.closed(node.me, session)
        self._asked = {key: asked for key, asked in self._asked.items() if key[0] != node.id}

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    # -- what the programs do ---------------------------------------------------------------

    def _act(self) -> None:
        if not self._active:
            return
        self.cluster.scheduler.sometime(self._rng, self._interval, self._act)
        rng = self._rng
        node = self.cluster.nodes[rng.choice(sorted(self.cluster.nodes))]
        sessions = self._sessions.get(node.id)
        if sessions is None or node.leaving:
            return
        if not sessions or (len(sessions) < 3 and rng.random() < 0.1):
            self._open(node, sessions)
        session = rng.choice(sorted(sessions))
        if rng.random() < 0.04:
            self._close(node, session)
            return
        group = rng.choice(NAMES)
        if group not in sessions[session]:
            self._ask(node, session, "join_with", group, data=_data(session, group), changes=session % 3 > 0)
        elif rng.random() < 0.15:
            self.rules[group].asked_to_leave.add((node.id, session, group))
            self._ask(node, session, "leave", group)
        else:
            self._ask(node, session, "send", group, data=b"%d" % rng.getrandbits(32), wait=True)

    def _open(self, node: SimNode, sessions: dict[int, set[str]]) -> None:
        self._next += 1
        sessions[self._next] = set()
        node.open_session(self._next, f"program {self._next}")

    def _close(self, node: SimNode, session: int) -> None:
        self._sessions[node.id].pop(session)
        self._asked = {key: a for key, a in self._asked.items() if (key[0], a[0]) != (node.id, session)}
        for rules in self.rules.values():
            rules.closed(node.me, session)
        node.close_session(session)

    def _ask(self, node: SimNode, session: int, verb: str, group: str, **more: Any) -> None:
        self._rid += 1
        self._asked[node.id, self._rid] = (session, verb, group)
        node.request(session, self._rid, "group", verb, {"group": group, **more})

    # -- what they are told -----------------------------------------------------------------

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        ours = session in self._sessions.get(node.id, ())  # other plug-ins use the same request numbers
        asked = self._asked.pop((node.id, rid), None) if ours else None
        if asked is None or not ok:
            return
        _, verb, group = asked
        groups = self._sessions[node.id].get(session, set())
        if verb == "join_with":
            groups.add(group)
        elif verb == "leave":
            groups.discard(group)

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        if service == "group" and session in self._sessions[node.id]:  # else nobody is there to read it
            group = data["group"]
            if kind != "view":
                self.rules[group].on_message(node.me, session, data)
                return
            change = self._views[session, group] = ViewChange(data, self._views.get((session, group)))
            data = {**data, "members": [asdict(member) for member in change.view().members]}
            self.rules[group].on_view(node.me, session, data)
            for each in data["members"]:
                assert each.get("data") == _data(each["session"], data["group"]), f"wrong data: {each}"

    # -- the end ----------------------------------------------------------------------------

    def settled(self, cluster: SimCluster) -> str:
        for (node, _), (session, verb, group) in self._asked.items():
            return f"session {session} of node {node} waits for its {verb} in group {group!r}"
        if behind := [n.id for n in cluster.nodes.values() if n.up and n.core.groups.backlog.queues]:
            return f"node {behind[0]} has deferred work on groups"
        waiting = [n.id for n in cluster.nodes.values() if n.up and n.core.groups.clients.unsent]
        return f"node {waiting[0]} has not said which of its sessions ended" if waiting else ""

    def finish(self, cluster: SimCluster) -> None:
        for rules in self.rules.values():
            rules.finish()
        lists = {
            node.id: {
                name: [(row["node"], row["session"]) for row in rows]
                for name, rows in node.core.status()["services"]["group"].items()
            }
            for node in cluster.nodes.values()
        }
        expected: dict[str, set[tuple[int, int]]] = {}
        for node, sessions in self._sessions.items():
            for session, groups in sessions.items():
                for group in groups:
                    expected.setdefault(group, set()).add((node, session))
        GroupRules.check_lists(lists, expected)


def _data(session: int, group: str) -> bytes | None:
    return None if session % 2 else f"{session} in {group}".encode()


def _tap(node: SimNode) -> None:
    """Have the node report the place of each group in the agreed order, when that group comes to it."""
    core: Any = node.core
    service, backlog, me = core.groups, core.groups.backlog, node.me
    inner, inner_view, add, sweep = service.deliver, service.view, backlog.add, backlog.sweep
    place = -1

    def report(position: int, view: View | None, job: Job | None, group: str) -> Iterator[int]:
        core.event(NOTE, event=Place(me, group, position, view))
        return job(group) if job else iter((-1,))  # a report alone takes nothing from the portion

    def reporting(job: Job) -> Job:
        return job if place < 0 else partial(report, place, None, job)

    def deliver(origin: Member, position: int, payload: bytes, installing: bool, now: int) -> None:
        nonlocal place
        place = position
        inner(origin, position, payload, installing, now)
        place = -1
        sweep(NAMES, partial(report, position, None, None), now)

    def view(new: View, now: int) -> None:
        sweep(NAMES, partial(report, -1, new, None), now)
        inner_view(new, now)

    service.deliver, service.view = deliver, view
    backlog.add = lambda group, job, *more: add(group, reporting(job), *more)
    backlog.sweep = lambda groups, job, now: sweep(groups, reporting(job), now)
