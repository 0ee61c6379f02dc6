"""Checks of the view: quorum, absent nodes, a ring that does not last."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.health.finding import LOG, Finding, Level, advice, fresh_facts, names, warning
from vsync.health.network import broken_paths, refused_nodes, troubled_nodes
from vsync.helpers.text import duration
from vsync.status.node import NODES_CHANGED, Dropped, Status

__all__ = ["check", "dropped"]

LATELY_US = 60_000_000
BREAKS = 4  #: of the ring in that time, if they cost the same node or none

_LOOK = "run vsync check on {}; if the host is down, see to its power; if vsyncd runs there, repair the network"
_REPAIR_PATH = "repair what the finding about paths names"
_REMEDIES = {
    "left": "start vsyncd on {}; or vsync nodes remove, if it is gone for good",
    "died": f"read why it ended ({LOG}), and start vsyncd on {{}}",
    "failed": "remove that cause, and start vsyncd on {}",
    "disk_hung": "repair the disk of the state directory on {}",
    "never_heard": "run vsync check on {}; if vsyncd runs there, compare the addresses and open the firewall",
    "apart": "wait a moment; if it lasts, run vsync check on {}",
}


def check(status: Status) -> Iterator[Finding]:
    """Return the findings."""
    yield from _quorum(status)
    yield from _absent(status)
    yield from _dropped(status)
    yield from _breaks(status)


def dropped(status: Status) -> dict[int, Dropped]:
    """Return the nodes that have dropped out lately. The others know the cause better than the node itself."""
    rows = [(row["id"] != each["id"], each) for row in fresh_facts(status) for each in row.get("dropped", ())]
    return {each["id"]: each for _, each in sorted(rows, key=lambda row: (row[0], -row[1]["ago_us"]))}


def _dropped(status: Status) -> Iterator[Finding]:
    """One that is still absent has another finding."""
    members = {row["id"] for row in status["nodes"] if row["member"]}
    for node, row in sorted(dropped(status).items()):
        if node in members and status["view"] is not None and status["view"]["primary"]:
            name = names(status, [node])
            cause = f"{name} dropped out of the cluster {duration(row['ago_us'])} ago, and is back: {row['why']}"
            remedy = f"read the log of {name} ({LOG}), and check the programs that held locks there"
            yield warning("members", cause, remedy)


def _quorum(status: Status) -> Iterator[Finding]:
    view, why, me = status["view"], status["quorum"]["why"], status["node"]["name"]
    missing = names(status, (row["id"] for row in status["nodes"] if not row["member"]))
    if view is None:
        remedy = f"wait a moment; if it lasts, read the log ({LOG})"
        yield Finding(Level.CRITICAL, "quorum", f"{me} grants no locks: it has no view yet", remedy)
    elif not view["primary"]:
        # An override is never advised: this node cannot know whether the others go on without it.
        otherwise = f"restore contact with {missing}" if missing else "docs/quorum.md explains this result"
        cause, remedy = advice(why, _REPAIR_PATH if status["node"]["id"] in troubled_nodes(status) else otherwise)
        yield Finding(Level.CRITICAL, "quorum", f"{me} has no quorum and grants no locks: {cause}", remedy)
    elif missing and "overridden" in why:
        yield warning("quorum", why, f"keep {missing} off until the network to this node works")


def _absent(status: Status) -> Iterator[Finding]:
    """One finding for all nodes that are absent for one cause."""
    if status["view"] is None:
        return
    told = {row["id"]: (row["cause"], row["text"]) for row in status.get("absent", ())}
    refused, cut = refused_nodes(status), broken_paths(status)
    by_remedy: dict[str, dict[int, str]] = {}
    spare = status["services"].get("nodes", {}).get("manual", {}).get("not_named", ())  # absent on purpose
    if status["node"]["name"] in spare or _own_fault(status):
        return
    for node in (row["id"] for row in status["nodes"] if not row["member"] and row["name"] not in spare):
        cause, text = told.get(node, ("silent", "for a cause that this daemon does not tell"))
        remedy = _REMEDIES.get(cause, _LOOK)
        if node in refused:
            remedy, text = "correct the side that differs from the rest, and restart it", "refused"
        elif cut and cause in ("cut", "apart"):
            remedy = "repair the broken path; the nodes then join by themselves"
        elif cause == "apart" and node in troubled_nodes(status):
            remedy, text = f"{_REPAIR_PATH}; the nodes then join by themselves", "kept out for its bad paths"
        elif cause == "never_heard" and "corosync" in status.get("transport", {}):
            remedy = "run vsync check on {}; if vsyncd runs there, compare the names of the cluster"
        by_remedy.setdefault(remedy, {})[node] = f"{names(status, [node])}, {text}"
    for remedy, texts in by_remedy.items():
        yield warning("members", f"absent: {'; '.join(texts.values())}", remedy.format(names(status, texts)))


def _own_fault(status: Status) -> bool:
    """True if all others are absent for a cause at this node, which has its own finding."""
    outside = status["services"].get("nodes", {}).get("outside")
    alone = sum(row["member"] for row in status["nodes"]) == 1
    return alone and bool(outside or status.get("transport", {}).get("lost_addresses"))


def _breaks(status: Status) -> Iterator[Finding]:
    """A rolling restart costs each node once, and is no finding. Nor are the views that commands cause."""
    lately = [row for row in status.get("history", ()) if row["ago_us"] < LATELY_US]
    lately = [row for row in lately if row["left"] or row["reason"] != NODES_CHANGED]
    breaks = [[row for row in lately if node["id"] in row["left"]] for node in status["nodes"]]
    most = max([*breaks, [row for row in lately if not row["left"] and not row["joined"]]], key=len)
    if len(most) >= BREAKS:
        cause = f"the ring was formed anew {len(most)} times in the last minute; last: {most[-1]['text']}"
        remedy = "look for pauses and loss in vsync status; or raise token_ms and lease_ms"
        yield warning("ring", cause, _REPAIR_PATH if troubled_nodes(status) else remedy)
