"""Checks of who answers at the join ports of the other nodes. Only a managed node knows that."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.helpers.shapes import parse_address
from vsync.monitoring.health.finding import (
    Diagnosis,
    critical,
    fresh_facts,
    is_primary,
    names,
    quorum_code,
    warning,
)
from vsync.types.status.node import NodeRow, Sighting, Status

_JOIN_PORT = 3  #: its distance from the ring's port
_NO_ANSWER = ("closed", "silent", "stalled")
_CONFLICTS = {
    "other_cluster": ("second_cluster", "two different clusters"),
    "other_list": ("node_lists_diverged", "two parts of this cluster whose node lists contradict each other"),
}


def sightings(status: Status) -> dict[int, Sighting]:
    """Return by node who answers at its join port."""
    store = status.get("key_store")
    return {row["node"]: row["seen"] for row in store.get("join_ports", ())} if store else {}


def explained_nodes(status: Status) -> set[int]:
    """Return the absent nodes that get a finding here, and need no other."""
    seen = sightings(status)
    return {row["id"] for row in status["nodes"] if row["id"] in seen and _absent(status, row, seen[row["id"]])}


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    seen = sightings(status)
    store = status.get("key_store")
    effect = "keys cannot be changed and hosts cannot join"
    if store and "autopilot" in store and store["autopilot"].get("voters"):  # a handover needs every member
        effect = "keys cannot be changed, hosts cannot join, and votes cannot move to standbys"
    yield from _conflicts(status)
    for row in (row for row in status["nodes"] if row["id"] in seen):
        if row["member"] and seen[row["id"]] in _NO_ANSWER:
            port = _first_port(row) + _JOIN_PORT
            cause = f"the join port {port} of {row['name']} does not answer, so {effect}"
            yield warning("keys", "join_port_closed", cause, row["name"], port=port)
        elif row["member"] and seen[row["id"]] == "no_tls":
            cause = f"TLS fails at the join port of {row['name']}, so {effect}"
            yield warning("keys", "join_port_no_tls", cause, row["name"])
        elif found := _absent(status, row, seen[row["id"]]):
            yield found


def _conflicts(status: Status) -> Iterator[Diagnosis]:
    store = status.get("key_store")
    rows = store.get("conflicts", []) if store else []
    for kind, (code, what) in _CONFLICTS.items():
        if where := ", ".join(row["address"] for row in rows if row["kind"] == kind):
            cause = f"the seeds lead to {what}, so both sides can grant the same lock; the other side is at {where}"
            yield critical("refused", code, cause, where=where)


def _absent(status: Status, row: NodeRow, seen: Sighting) -> Diagnosis | None:
    me, name = status["node"]["name"], row["name"]
    if row["member"]:
        return None
    if seen == "foreign":
        cause = f"a node of another cluster runs at the address of {name}, so both can grant the same lock"
        return critical("refused", "foreign_cluster", cause, name, removable={name: row["votes"]})
    if seen == "other_node":
        cause = f"absent: the address of {name}, {row['address']}, leads to a different node of this cluster"
        return warning("members", "address_misleads", cause, name)
    if seen == "behind":
        return warning("keys", "missed_key", f"{name} is absent: it has missed a change of the cluster key", name)
    if seen in ("removed", "replaced"):
        effect = "is in a second primary view" if is_primary(status) else "grants no locks"
        event = "removed from the cluster" if seen == "removed" else "replaced by another machine"
        return critical("quorum", seen, f"{me} was {event}, and {effect}", member=name)
    if seen in ("primary", "ahead") and is_primary(status):
        return _second_primary(status)
    if seen == "ahead":
        cause = f"this node has missed a change of the cluster key, which {name} has made"
        return critical("keys", "missed_key", cause, me, member=name)
    if seen in ("same", "primary") and _is_unheard(status, row["id"]):
        first = _first_port(row)
        is_udp = status["transport"]["name"] == "udp"
        ports = f"UDP ports {first} and {first + 1}" if is_udp else f"TCP port {first}"
        cause = f"absent: {name} is running and responds on its join port, but ring traffic does not get through"
        return warning("members", "ring_port_closed", cause, name, ports=ports)
    return None


def _second_primary(status: Status) -> Diagnosis:
    """The side that rests on an override, or has the older key, has to yield."""
    seen = sightings(status)
    others = [node for node, sighting in seen.items() if sighting in ("primary", "ahead")]
    here = [row["id"] for row in status["nodes"] if row["member"]]
    this_side_yields = quorum_code(status) == "overridden" or "ahead" in seen.values()
    cause = f"there are two primary views, which can grant the same lock: {names(status, here)}, and "
    yielding = (names(status, [node]) for node in (here if this_side_yields else others))
    return critical("quorum", "second_primary", cause + names(status, others), *yielding)


def _is_unheard(status: Status, node: int) -> bool:
    """True if frames are lost in at least one direction, and not refused or kept out on purpose."""
    me, hears = status["node"]["id"], {row["id"]: row["hears"] for row in fresh_facts(status)}
    if me in hears.get(node, ()) and node in hears.get(me, ()):
        return False  # the broken path leads to a third node
    causes = {row["id"]: row["cause"] for row in status.get("absent", ())}
    if causes.get(node) == "apart":  # with udp, the facts of a node count only once it has heard this one
        return all(row["id"] != node for row in fresh_facts(status))
    return causes.get(node) not in ("refused", "disk_hung")


def _first_port(row: NodeRow) -> int:
    return parse_address(row["address"].partition(", ")[0])[1]
