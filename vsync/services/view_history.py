"""The last views of a node, each with its reason in words."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from vsync.helpers.lately import LATELY_US
from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.manual import is_guest
from vsync.quorum.policy import vetoed_at
from vsync.ring.states import Reason
from vsync.types.node_list import NodeList
from vsync.types.status.node import PastView
from vsync.types.views import ClusterConfig, View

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
