"""What page and screen show of a status: nodes, paths and views."""

from __future__ import annotations

from vsync.helpers.text import duration
from vsync.monitoring.extension import Row
from vsync.monitoring.health.finding import fresh_facts
from vsync.monitoring.health.margin import margin
from vsync.monitoring.health.sick_hosts import condition, diagnosed_nodes
from vsync.types.status.node import Link, NodeFacts, NodeRow, Status


def describe(status: Status) -> Row:
    """Return the cluster as the node of ``status`` sees it."""
    view, spare = status["view"], margin(status)
    return {
        "name": status["cluster"],
        "node": status["node"]["name"],
        "view": view and view["id"],
        "primary": bool(view and view["primary"]),
        "since": view and duration(status["since_us"] or 0),
        "votes": f"{status['votes']} of {status['expected_votes']} votes",
        "margin": spare and {"nodes": spare.at_once, "text": spare.text, "needed": spare.needed},
        "ring": status["ring"]["state"],
        "nodes": [_node(status, row) for row in sorted(status["nodes"], key=lambda row: row["id"])],
        "history": _history(status),
    }


def _node(status: Status, row: NodeRow) -> Row:
    facts = next((each for each in fresh_facts(status) if each["id"] == row["id"]), None)
    links = [each for each in status.get("transport", {}).get("links", ()) if each["name"] == row["name"]]
    absence = next((each["text"] for each in status.get("absent", ()) if each["id"] == row["id"]), "")
    sick = diagnosed_nodes(status).get(row["id"])
    return {
        "id": row["id"],
        "name": row["name"],
        "address": row["address"],
        "votes": row["votes"],
        "member": row["member"],
        "state": "sick" if sick else row["state"],
        "local": row["local"],
        "why": condition(sick) if sick else absence,
        "version": facts["version"] if facts else None,
        "uptime": duration(facts["uptime_us"]) if facts else None,
        "pauses": facts["pauses"]["count"] if facts else None,
        "host": _host(facts) if facts else [],
        "paths": {str(other["id"]): _path(facts, other["id"]) for other in status["nodes"] if other is not row},
        "links": [_link(each) for each in links],
    }


def _host(facts: NodeFacts) -> list[list[str]]:
    """Return what a node says of its host, as titles and texts."""
    pauses, disk, files = facts["pauses"], facts["disk"], facts["descriptors"]
    paused = f"{pauses['count']}, the longest {duration(pauses['longest_us'])}" if pauses["count"] else "none"
    free = "" if disk["free_bytes"] is None else f", {disk['free_bytes'] / 2**30:.1f} GiB free"
    return [
        ["Pauses", paused],
        ["Disk", disk["state"].replace("_", " ") + free],
        ["Open files", f"{files['open']:,} of {files['limit']:,}"],
        *([["Draining", "the node grants no new locks"]] if facts.get("drains") else []),
    ]


def _path(facts: NodeFacts | None, sender: int) -> str:
    """Return how the node of ``facts`` hears ``sender``."""
    if not facts:
        return "unknown"
    if sender not in facts["hears"]:
        return "broken"
    return "degraded" if any(node == sender for node, _ in facts["links_down"]) else "fine"


def _link(row: Link) -> Row:
    up = row["state"] == "up"
    text = f"{row['rtt_us'] / 1000:.1f} ms" if up and row["rtt_us"] is not None else row["state"]
    loss = f", {row['loss']:g} % lost" if up else ""
    return {"up": up, "text": text, "detail": f"link {row['link']}, {row['address']}{loss}"}


def _history(status: Status) -> list[Row]:
    """Return the views, the newest first."""
    return [
        {
            "id": row["id"],
            "primary": row["primary"],
            "text": row["text"],
            "ago": duration(row["ago_us"]),
            "members": len(row["members"]),
            "left": len(row["left"]),
            "changed": [*row["joined"], *row["left"]],
        }
        for row in reversed(status.get("history", ()))
    ]
