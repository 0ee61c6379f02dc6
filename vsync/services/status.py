"""The service ``node``: the status of a node, its views as they change, and operators' decisions on the quorum."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, cast

from vsync.errors import RequestFailed
from vsync.quorum.manual import word_of
from vsync.quorum.policy import PolicyFlags, bootstrapped, evaluate, policy_flags, removal
from vsync.ring import State
from vsync.service import Service
from vsync.services.host import NodeHost, check_administrator
from vsync.services.known_arguments import NODE
from vsync.services.nodes import OUTSIDE
from vsync.services.row_pages import RowPages
from vsync.services.view_history import ViewHistory
from vsync.types.status.node import MemberRow, NodeRow, Quorum, Services, Status, ViewRow
from vsync.types.status.problem import Problem
from vsync.types.views import ClusterConfig, Member, QuorumResult, View

BRIEF_GROUPS = 50  #: in a brief status
#: Commands on the key store. They need files and TLS, so ``vsync.cluster.management`` carries them out.
MANAGEMENT_VERBS = (
    "adopt", "invite", "invitations", "revoke_invitation", "rotate_key", "clients", "add_client", "revoke_client",
    "backup", "autopilot", "set_autopilot", "resign", "keep_quorum", "conflict", "withhold_vote",
)  # fmt: skip
VERBS = (
    "status", "members", "groups", "watch", "window", "bootstrap", "record", "reload_keys", "rows",
    *MANAGEMENT_VERBS,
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

    def __init__(self) -> None:
        self._watchers: set[int] = set()  #: sessions that are sent every view
        self.since = 0  #: when the current view was installed
        self.history = ViewHistory()
        self._pages = RowPages()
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
        self._pages.close(session)

    def request(self, session: int, rid: int, verb: str, args: Mapping[str, Any], now: int) -> None:
        """Handle one of ``VERBS``."""
        host = self.host
        if verb not in VERBS:
            raise RequestFailed("unknown_verb", f"the node supports {', '.join(VERBS)}, not {verb!r}")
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
        elif verb == "rows":
            check_administrator(host, session)
            host.reply(session, rid, self._pages.page(host, session, args))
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
