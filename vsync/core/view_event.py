"""The one line that the log has for a view change."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from vsync.types import View

__all__ = ["view_fields"]

#: By whether the former view and the new one are primary.
_QUORUM = {(True, True): "kept", (True, False): "lost", (False, True): "gained", (False, False): "missing"}


def view_fields(
    view: View, before: View | None, change: Mapping[str, Any], name: Callable[[int], str]
) -> dict[str, Any]:
    """Return the fields of the event. ``change`` is the ring's report of the view change."""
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
