"""Whether a node outside this view may be running. While one may, no override of the quorum is advised.

The node list of a node that was away may be outdated: its nodes can all be gone, while nodes that were added later
hold the quorum. Those are unknown here and may have a newer key, so every refused caller counts, whoever it is.
"""

from __future__ import annotations

from vsync.monitoring.health.finding import fresh_facts, names
from vsync.monitoring.health.join_ports import sightings
from vsync.monitoring.health.network import STARTED_US, refusals
from vsync.monitoring.health.sick_hosts import sick_nodes
from vsync.types.status.node import Status

#: Who must be off before an override.
ALL_OTHERS = "all nodes outside this view, including any that were added while this one was away"
RUNNING = ("cut", "apart", "disk_hung")  #: causes for which a node is absent although its daemon runs
_NO_NODE = ("closed", "silent", "waiting")


def signs_of_life(status: Status) -> list[str]:
    """Return the signs in words. Their absence does not prove that the other nodes are down."""
    members = {row["id"] for row in status["nodes"] if row["member"]} | {status["node"]["id"]}
    transport = status.get("transport", {})
    running = {row["id"] for row in fresh_facts(status)}
    running |= {row["id"] for row in status.get("absent", ()) if row["cause"] in RUNNING}
    running |= set(transport["corosync"]["group"]) if "corosync" in transport else set()
    running -= members
    answering = {node for node, seen in sightings(status).items() if seen not in _NO_NODE} - members - running
    signs = {
        f"vsyncd is running on {names(status, running)}": running,
        f"the join port of {names(status, answering)} accepts connections": answering,
        "this node refuses a caller": refusals(status) or transport.get("other_key_calls"),
        "other nodes keep this one out as sick": status["node"]["id"] in sick_nodes(status),
    }
    return [words for words, is_seen in signs.items() if is_seen]


def has_looked(status: Status) -> bool:
    """True if running nodes have had the time to call, and all absent nodes have been probed in this view."""
    me, probed = status["node"]["id"], sightings(status)
    has_just_started = any(row["id"] == me and row["uptime_us"] < STARTED_US for row in fresh_facts(status))
    probes = "join_ports" in status.get("key_store", {})
    is_probing = probes and any(not row["member"] and row["id"] not in probed for row in status["nodes"])
    return not has_just_started and not is_probing
