"""The log events of a view change."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from vsync.quorum.policy import MemberFlags
from vsync.types.views import ClusterConfig, View

#: By whether the former view and the new one are primary.
_QUORUM = {(True, True): "kept", (True, False): "lost", (False, True): "gained", (False, False): "missing"}
_DECISIONS = {MemberFlags.BOOTSTRAP: "bootstrapped", MemberFlags.OVERRIDE: "quorum_overridden"}


def view_fields(
    view: View, before: View | None, change: Mapping[str, Any], name: Callable[[int], str]
) -> dict[str, Any]:
    """Return the fields of the view's own event. ``change`` is the ring's report of the view change."""
    joined, left = [m.node for m in view.joined], [m.node for m in view.left]
    fields = {
        "ring": str(view.id),
        "members": list(view.nodes),
        "joined": joined,
        "left": left,
        "primary": view.primary,
        "reason": view.reason,
        **({} if view.primary else {"why": view.quorum.why}),
    }
    if view.transitional:
        return fields
    lost = [node for node in left if node not in change["departed"]]
    quorum = _QUORUM[before is not None and before.primary, view.primary]
    nodes = {"lost": lost, "left": [node for node in left if node not in lost], "joined": joined}
    news = [f"{', '.join(map(name, some))} {verb}" for verb, some in nodes.items() if some]
    unchanged = "same members" if before else "started"
    what = f"{'; '.join(news) or unchanged}; quorum {quorum}"
    return {"what": what, **fields, "lost": lost, "quorum": quorum, "took_ms": change["total_us"] // 1000}


def decision_events(view: View) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and fields of an event for each decision that an operator has made for this view."""
    for flag, name in _DECISIONS.items():
        nodes = [node for node, entry in sorted(view.entries.items()) if entry.flags & flag]
        if nodes:
            yield name, {"ring": str(view.id), "said_at": nodes, "members": [*view.nodes], "primary": view.primary}


def why_alone(config: ClusterConfig, is_hosted: bool) -> str:
    """Explain why this node may be alone. If the other nodes refuse it, only their logs say so."""
    peers = (p for p in config.peers if p.node != config.node)
    others = ", ".join(p.name if is_hosted else f"{p.name} ({p.addresses[0]})" for p in peers)
    return f"no ring with {others}: they are not running or not reachable, or refuse this node (see their logs)"
