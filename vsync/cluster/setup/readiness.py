"""What a new node still lacks, by its status. Each function returns the words for people, or nothing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from vsync.client.readiness import missing_copies
from vsync.cluster.keystore import ports

_UNSETTLED = "the votes have not been assigned yet; run vsync check on the first node"


def for_a_primary_view(status: Mapping[str, Any]) -> str:
    if trouble := status.get("key_store", {}).get("trouble"):
        return str(trouble)
    if (nodes := status["services"]["nodes"])["outside"]:
        return str(nodes["remedy"])
    if status["view"] is not None and status["view"]["primary"]:
        return ""
    if refusals := status["ring"]["refused"]:
        return str(refusals[0]["why"])
    if sum(row["member"] for row in status["nodes"]) > 1:
        return f"its view is not primary ({status['quorum']['why']})"
    return (
        "it cannot reach any member; "
        f"start the other nodes, or open the {ports.COUNT} ports of each node between all hosts"
    )


def for_its_copies(status: Mapping[str, Any]) -> str:
    return (why := missing_copies(status)) and f"{why}; run vsync check"


def for_the_next_stop(status: Mapping[str, Any]) -> str:
    awaits_votes = status.get("key_store", {}).get("autopilot", {}).get("awaits_votes")
    return for_its_copies(status) or (_UNSETTLED if awaits_votes else "")


def for_work(status: Mapping[str, Any]) -> str:
    return for_a_primary_view(status) or for_its_copies(status) or for_settled_votes(status)


def for_settled_votes(status: Mapping[str, Any]) -> str:
    if why := for_a_primary_view(status):
        return why
    store = status.get("key_store")
    if not store or not store["present"]:
        return "it has not received the current keys yet"
    return "" if store["votes_settled"] else _UNSETTLED
