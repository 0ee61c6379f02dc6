"""What page and screen show of a status: nodes, paths and views. Older daemons lack some of the fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from vsync.helpers.text import duration

__all__ = ["Row", "describe"]

Row = dict[str, Any]


def describe(status: Mapping[str, Any]) -> Row:
    """Return the cluster as the node of ``status`` sees it."""
    view = status["view"]
    return {
        "name": status["cluster"],
        "node": status["node"]["name"],
        "view": view and view["id"],
        "primary": bool(view and view["primary"]),
        "since": view and duration(status["since_us"]),
        "votes": f"{status['votes']} of {status['expected_votes']} votes",
        "ring": status["ring"]["state"],
        "names": status["services"].get("dlm", {}).get("names"),
        "nodes": [_node(status, row) for row in sorted(status["nodes"], key=lambda row: row["id"])],
        "history": _history(status),
    }


def _node(status: Mapping[str, Any], row: Row) -> Row:
    facts: Row = next((each for each in status.get("facts", ()) if each["id"] == row["id"] and each["fresh"]), {})
    links = [each for each in status.get("transport", {}).get("links", ()) if each["name"] == row["name"]]
    return {
        **{key: row[key] for key in ("id", "name", "address", "member", "state", "local")},
        "why": next((each["text"] for each in status.get("absent", ()) if each["id"] == row["id"]), ""),
        "version": facts.get("version"),
        "uptime": duration(facts["uptime_us"]) if facts else None,
        "pauses": facts["pauses"]["count"] if facts else None,
        "paths": {str(other["id"]): _path(facts, other["id"]) for other in status["nodes"] if other is not row},
        "links": [_link(each) for each in links],
    }


def _path(facts: Row, sender: int) -> str:
    """Return how the node of ``facts`` hears ``sender``."""
    if not facts:
        return "unknown"
    if sender not in facts["hears"]:
        return "broken"
    return "degraded" if any(node == sender for node, _ in facts["links_down"]) else "fine"


def _link(row: Row) -> Row:
    up = row["state"] == "up"
    text = f"{row['rtt_us'] / 1000:.1f} ms" if up and row["rtt_us"] is not None else row["state"]
    return {"up": up, "text": text, "detail": f"link {row['link']}, {row['address']}, {row['loss']:g} % lost"}


def _history(status: Mapping[str, Any]) -> list[Row]:
    """Return the views, the newest first."""
    view = status["view"]
    present = [{**view, "ago_us": status["since_us"], "text": view["reason"]}] if view else []
    return [
        {
            **{key: row[key] for key in ("id", "primary", "text")},
            "ago": duration(row["ago_us"]),
            "members": len(row["members"]),
            "left": len(row["left"]),
        }
        for row in reversed(status.get("history", present))
    ]
