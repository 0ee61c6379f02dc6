"""The service ``node``: the status of a node, its views as they change, and operators' decisions on the quorum."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, cast

from vsync.errors import RequestFailed
from vsync.helpers.lately import LATELY_US
from vsync.helpers.text import quoted
from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.manual import is_guest, word_of
from vsync.quorum.policy import PolicyFlags, bootstrapped, evaluate, policy_flags, removal, vetoed_at
from vsync.ring import State
from vsync.ring.states import Reason
from vsync.service import Service
from vsync.services.host import NodeHost, check_administrator
from vsync.services.known_arguments import NODE
from vsync.services.nodes import OUTSIDE
from vsync.services.snapshots import Snapshots
from vsync.services.states import StateService
from vsync.types.node_list import NodeList
from vsync.types.status.node import MemberRow, NodeRow, PastView, Quorum, Services, Status, ViewRow
from vsync.types.status.problem import Problem
from vsync.types.views import ClusterConfig, Member, QuorumResult, View

BRIEF_GROUPS = 50  #: in a brief status
#: Commands on the key store. They need files and TLS, so ``vsync.cluster.management`` carries them out.
MANAGEMENT_VERBS = (
    "adopt", "invite", "invitations", "revoke_invitation", "rotate_key", "clients", "add_client", "revoke_client",
    "backup", "autopilot", "set_autopilot", "resign", "keep_quorum", "conflict", "withhold_vote",
)  # fmt: skip
VERBS = (
    "status", "members", "groups", "watch", "window", "bootstrap", "record", "reload_keys", "snapshot", "rows",
    "block", *MANAGEMENT_VERBS,
)  # fmt: skip
TOO_FEW_COPIES = (
    "the view is primary, but too few members have a copy of the stored facts: start the absent nodes, or if they "
    "are permanently gone, add --override"
)
TOO_EARLY = (
    "this node has just started and does not know yet which nodes are absent: check vsync status, and try again"
)


class StatusService(Service):
    """Replies to requests about the node itself. It has no part in the ordered stream, and so no tag."""

    name = "node"
    tag = 0
    verb_arguments = NODE
    warnings = frozenset({
        "bootstrap", "bootstrapped", "incarnation_raised", "incarnation_too_low", "quorum_override",
        "quorum_overridden",
    })  # fmt: skip
    host: NodeHost

    def __init__(self, states: StateService) -> None:
        self._watchers: set[int] = set()  #: sessions that are sent every view
        self.since = 0  #: when the current view was installed
        self.history = ViewHistory()
        self._snapshots = Snapshots(states)
        #: Takes session, request id, verb and arguments of a command on the key store, and replies later.
        self.manage: Callable[[int, int, str, Mapping[str, Any]], None] = _no_management

    def view(self, view: View, now: int) -> None:
        """Send the view to those who watch."""
        if not view.transitional:
            self.since = now
            self.history.add(view, self.host.config, now)
            self.history.forget_replaced(self.host.node_list)
        for session in sorted(self._watchers):
            self._push(session, view)

    def close(self, session: int, now: int) -> None:
        """A client has gone."""
        self._watchers.discard(session)
        self._snapshots.close(session)

    def request(self, session: int, rid: int, verb: str, args: Mapping[str, Any], now: int) -> None:
        """Handle one of ``VERBS``."""
        host = self.host
        if verb not in VERBS:
            raise RequestFailed("unknown_verb", f"the node supports {', '.join(VERBS)}, not {quoted(verb)}")
        if verb == "status":
            most = BRIEF_GROUPS if args.get("brief") else None
            host.groups.list_for(session, partial(self._reply_status, session, rid), now, most=most)
        elif verb == "window":
            host.reply(session, rid, {"requests": host.window(session)})
        elif verb == "members":
            host.reply(session, rid, [self._node_row(peer.node) for peer in host.config.peers])
        elif verb == "groups":
            host.groups.list_for(session, partial(self._reply_groups, session, rid), now)
        elif verb == "watch":
            self._watchers.add(session)
            host.reply(session, rid, {})
            if host.view is not None:
                self._push(session, host.view)
        elif verb == "bootstrap":
            check_administrator(host, session)
            self._bootstrap(session, rid, bool(args.get("override")))
        elif verb == "reload_keys":
            check_administrator(host, session)
            host.reload_keys(args.get("force") is True)
            host.reply(session, rid, {})
        elif verb == "record":
            check_administrator(host, session)
            host.record(session, rid)
        elif verb in ("snapshot", "rows"):
            check_administrator(host, session)
            read = self._snapshots.rows if verb == "rows" else self._snapshots.snapshot
            host.reply(session, rid, read(host, session, args))
        elif verb == "block":
            check_administrator(host, session)
            self._snapshots.block(host, session, rid, args.get("key"))
        else:
            check_administrator(host, session)
            self.manage(session, rid, verb, args)

    def _push(self, session: int, view: View) -> None:
        self.host.push(session, self.name, "view", _view_dict(view, self.host.config))

    def _bootstrap(self, session: int, rid: int, override: bool) -> None:
        """An operator decides what the nodes cannot know: that no other part of the cluster is alive."""
        host, view = self.host, self.host.view
        lacks_copies = any(store.waits_for_copies for store in host.stores.values())
        if lacks_copies and not override:
            raise RequestFailed("invalid", TOO_FEW_COPIES)
        if view is not None and view.primary and not lacks_copies:
            host.reply(session, rid, {"needed": False})
            return
        if host.config.quorum.policy == "manual" or (view is not None and word_of(view.entries)):
            raise RequestFailed(
                "invalid",
                "bootstrap does not apply under policy manual: run vsync view to see how to set the members",
            )
        if not override and (why := self._why_not(view)):
            raise RequestFailed("invalid", why)
        if override:
            host.own_flags.override = True
            host.skip_ring_numbers()
        if view is not None and not override:
            host.own_flags.bootstrap = frozenset(view.members)
        who, word = host.sessions[session], "override" if override else "bootstrap"
        host.event("quorum_override" if override else word, uid=who.uid, pid=who.pid, program=who.name)
        host.reply(session, rid, {"needed": True})
        host.reform(f"an operator: {word}")

    def _why_not(self, view: View | None) -> str:
        """Return why the view cannot be made primary by a bootstrap, or nothing if it can."""
        if self.host.engine.record.last_primary.seq:
            now = view.quorum.why if view is not None else "no view yet"
            return f"this node has been in a primary view, so other nodes may be continuing without it: {now}"
        if view is None:
            return TOO_EARLY
        result = evaluate(bootstrapped(view.entries))
        return "" if result.primary else f"a bootstrap would not make this view primary: {result.why}"

    # ------------------------------------------------------------ the status

    def status(self) -> dict[str, Any]:
        """Return what is known of the node, its ring and its services."""
        return dict(self._status(self.host.groups.status()))

    def _status(self, groups: dict[str, Any]) -> Status:
        host, view = self.host, self.host.view
        quorum = view.quorum if view is not None else QuorumResult(False, why="no view yet")
        services = {each.name: groups if each is host.groups else each.status() for each in host.services}
        return {
            "node": _member_dict(host.me, host.config),
            "cluster": host.config.cluster,
            "view": _view_dict(view, host.config) if view is not None else None,
            "since_us": host.now - self.since if view is not None else None,
            "votes": quorum.votes,
            "expected_votes": quorum.expected,
            "quorum": self._quorum(quorum),
            "nodes": [self._node_row(peer.node) for peer in host.config.peers],
            "history": self.history.rows(host.now),
            "ring": host.engine.status(),
            "services": cast(Services, services),
            "stores": {name: store.status() for name, store in host.stores.items()},
            "bad_messages": self.host.bad_messages,
        }

    def _reply_status(self, session: int, rid: int, groups: dict[str, Any], more: bool) -> None:
        self.host.reply(session, rid, {**self._status(groups), "more_groups": more, **self.host.io_status()})

    def _reply_groups(self, session: int, rid: int, groups: dict[str, Any], more: bool) -> None:
        if more:
            self.host.refuse(session, rid, "too_large", "the groups do not fit into one reply: upgrade the client")
        else:
            self.host.reply(session, rid, groups)

    def _quorum(self, result: QuorumResult) -> Quorum:
        why, problem, managed = result.why, result.problem, self.host.engine.is_managed
        never_a_member = problem is not None and problem.code in ("not_begun", "not_joined")
        if never_a_member and self.host.engine.peers.is_removed:  # the cluster exists, and has told this node so
            why, problem = OUTSIDE.text(managed), OUTSIDE
        elif self.host.engine.peers.is_replaced and not result.primary:
            problem = removal(self.host.me.node, replaced=True)
            why = problem.text(managed)
        elif problem is None and not result.primary:
            problem = Problem("no_quorum", why)
        record, config = self.host.engine.record, self.host.config.quorum
        return {
            "policy": config.policy,
            "wait_for_all": bool(policy_flags(config) & PolicyFlags.WAIT_FOR_ALL),
            "auto_tie_breaker": config.auto_tie_breaker,
            "why": why,
            "problem": problem.row(managed) if problem else None,
            "mark": str(record.last_primary) if record.last_primary.seq else None,
            "lineage": f"{record.cluster_id:016x}" if record.cluster_id else None,
        }

    def _node_row(self, node: int) -> NodeRow:
        host, engine = self.host, self.host.engine
        peer = host.config.peer(node)
        assert peer is not None
        member = host.view is not None and node in host.view.nodes
        operational = engine.state is State.OPERATIONAL
        return {
            "id": node,
            "name": peer.name,
            "address": ", ".join(peer.addresses),
            "votes": peer.votes,
            "member": member,
            "state": ("member" if operational else "forming") if member else "absent",
            "local": node == host.me.node,
            "representative": member and operational and engine.ring.representative.node == node,
        }


def _no_management(session: int, rid: int, verb: str, args: Mapping[str, Any]) -> None:
    raise RequestFailed("invalid", "this node has no network of its own, so it cannot manage keys")


def _view_dict(view: View, config: ClusterConfig) -> ViewRow:
    """A view as sessions see it."""

    def rows(members: Sequence[Member]) -> list[MemberRow]:
        return [_member_dict(member, config) for member in members]

    return {
        "id": str(view.id),
        "seq": view.id.seq,
        "rep": view.id.rep,
        "members": rows(view.members),
        "joined": rows(view.joined),
        "left": rows(view.left),
        "primary": view.primary,
        "transitional": view.transitional,
        "reason": view.reason,
    }


def _member_dict(member: Member, config: ClusterConfig) -> MemberRow:
    return {"id": member.node, "name": config.name(member.node), "incarnation": member.incarnation}


# -- view history ----------------------------------------------------------------------------------------------
# The last views of a node, each with its reason in words.

VIEWS = 32  #: that are kept

_CAUSES = {Reason.LEAVE: "left", Reason.CONNECTION: "died", Reason.STALLED: "stalled", Reason.LOSSY: "lossy"}
_WORDS = {
    "left": "left gracefully",
    "died": "left: its process died",
    "stalled": "left: it received no messages",
    "lossy": "left: its host loses packets",
    "silent": "left: not heard by all members",
    "removed": "left: removed from the cluster",
    "unnamed": "left: not on the manual membership list",
    "restarted": "restarted",
    "joined": "joined",
    "apart": "rejoined after a separation",
}
#: How a node drops out, in words that follow its name.
_DROPS = {
    "died": "its process exited unexpectedly",
    "stalled": "it received no messages",
    "lossy": "its host lost packets",
    "silent": "it was not heard by all members",
}
_SURVIVED = "its address refused connections, although its process kept running"
_SAME_MEMBERS = {
    Reason.NODES: "the nodes or settings of the cluster were changed",
    Reason.ASKED: "an operator or a service asked for a new view",
    Reason.TOKEN_LOST: "the ring's token was lost; the members are the same",
}
_CODES = {Reason.TOKEN_LOST: "token_lost", Reason.NODES: "nodes_changed", Reason.ASKED: "asked"}


class ViewHistory:
    """Times are in µs."""

    def __init__(self) -> None:
        self.left: dict[int, tuple[int, str]] = {}  #: former members: when they left, and the cause
        self._views: deque[tuple[int, PastView]] = deque(maxlen=VIEWS)
        self._members: dict[int, int] = {}  # incarnations
        self._dropped: dict[int, tuple[int, str]] = {}  # from a primary view: when, and why
        self._seemed_dead: dict[int, int] = {}  # the incarnations of the nodes that have left as "died"
        self._primary = self._vetoed = False
        self._names: dict[int, str] = {}  # of removed nodes, too
        self._added: dict[int, int] = {}  # ``NodeList.added_in`` of each node
        self._node_list: NodeList | None = None  # of the last view

    def add(self, view: View, config: ClusterConfig, now: int) -> None:
        """A regular view was installed."""
        before, self._members = (
            self._members,
            {m.node: m.incarnation for m in view.members if m.node != config.node},
        )
        self._names |= {node: config.name(node) for node in self._members}
        joined = [node for node, incarnation in self._members.items() if before.get(node) != incarnation]
        left = [node for node, incarnation in before.items() if self._members.get(node) != incarnation]
        causes = {node: _cause(node, view.reason) if config.peer(node) else "removed" for node in left}
        self.left |= {node: (now, cause) for node, cause in causes.items()}
        causes |= {node: "unnamed" for node in left if causes[node] == "silent" and is_guest(view.entries, node)}
        dropped = {node: _DROPS[cause] for node, cause in causes.items() if cause in _DROPS}
        if self._primary and not view.primary:  # it may be this node that is cut off
            died = {node: why for node, why in dropped.items() if causes[node] == "died"}
            dropped = died if died == dropped else {config.node: "it lost contact with the other nodes"}
        if self._primary:
            self._dropped |= {node: (now, why) for node, why in dropped.items()}
        self._primary = view.primary
        self._seemed_dead |= {node: before[node] for node, cause in causes.items() if cause == "died"}
        for node in joined:
            causes[node] = "restarted" if node in before else "joined"
            self.left.pop(node, None)
            is_same_process = self._seemed_dead.pop(node, None) == self._members[node]
            if is_same_process and node in self._dropped:
                self._dropped[node] = self._dropped[node][0], _SURVIVED
        causes = {m.node: "apart" for m in view.joined if m.node in before} | causes
        text = _in_words(causes, self._names.__getitem__, view.reason) if self._views else Reason.START.value
        code = ("members_changed" if causes else _code(view.reason)) if self._views else "started"
        former, node_list = self._node_list, node_list_of(view.entries)
        self._node_list = node_list
        if code == "nodes_changed" and former is not None and node_list is not None:
            text = "; ".join(_changes(former, node_list)) or text
        was_vetoed, self._vetoed = self._vetoed, bool(vetoed_at(view.entries))
        if self._views and not causes and (was_vetoed or self._vetoed):
            text = "corosync reports no quorum" if self._vetoed else "corosync has quorum again"
            code = "corosync"
        row: PastView = {
            "id": str(view.id), "primary": view.primary, "members": list(view.nodes), "joined": joined,
            "left": left, "reason": view.reason, "code": code, "text": text, "ago_us": 0,
        }  # fmt: skip
        self._views.append((now, row))

    def forget_replaced(self, node_list: NodeList) -> None:
        """A machine does not inherit the failures of the one whose id it has got."""
        before, self._added = self._added, dict(zip(node_list.nodes, node_list.added, strict=True))
        for node, added in before.items():
            if self._added.get(node) != added:
                self._dropped.pop(node, None)

    def crashed(self, node: int, now: int) -> None:
        """The former process of this node has not said goodbye. It is unknown when it ended."""
        self._dropped[node] = now, _DROPS["died"]

    def dropped(self, now: int) -> list[tuple[int, int, str]]:
        """Return the nodes that have left without a goodbye lately: how long ago, and why."""
        return [(node, now - at, why) for node, (at, why) in sorted(self._dropped.items()) if now - at < LATELY_US]

    def rows(self, now: int) -> list[PastView]:
        """Return the views, the oldest first."""
        return [{**row, "ago_us": now - at} for at, row in self._views]


def _cause(node: int, reason: str) -> str:
    """The reason may come from another node, so it is known only as text."""
    return next((cause for each, cause in _CAUSES.items() if f"{each.value} (node {node})" in reason), "silent")


def _code(reason: str) -> str:
    """Return why a view has the same members as the one before. A JOIN carries the reason as text."""
    return next((code for each, code in _CODES.items() if each.value in reason), "other")


def _changes(before: NodeList, after: NodeList) -> list[str]:
    """Return what has changed, in words. A join changes the key store too, which is not worth a mention."""
    said = list(_changes_of_nodes(before, after))
    if before.settings is not None and after.settings is not None:
        said += [f"{key} was set to {new}" for key, (new, _) in after.settings.differences(before.settings).items()]
    if said or before.key_store == after.key_store:
        return said
    if before.is_managed:
        return ["keys or invitations were changed"]
    return ["the cluster manages its keys" if after.is_managed else "the nodes opened their join ports"]


def _changes_of_nodes(before: NodeList, after: NodeList) -> Iterator[str]:
    yield from (f"{peer.name} was removed" for peer in before.peers if after.peer(peer.node) is None)
    for new in after.peers:
        if (old := before.peer(new.node)) is None:
            yield f"{new.name} was added"
        elif before.added_in(new.node) != after.added_in(new.node):
            yield f"{old.name} was replaced"
        else:
            if new.name != old.name:
                yield f"{old.name} was renamed to {new.name}"
            if new.addresses != old.addresses:
                yield f"{new.name} is now at {', '.join(new.addresses)}"
            if new.votes != old.votes:
                yield f"the votes of {new.name} went from {old.votes} to {new.votes}"


def _in_words(causes: dict[int, str], name: Callable[[int], str], reason: str) -> str:
    names = {wanted: [name(node) for node, cause in causes.items() if cause == wanted] for wanted in _WORDS}
    parts = [f"{', '.join(names[cause])} {words}" for cause, words in _WORDS.items() if names[cause]]
    return "; ".join(parts) or next((text for each, text in _SAME_MEMBERS.items() if each.value in reason), reason)
