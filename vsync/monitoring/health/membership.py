"""Checks of the view: quorum, absent nodes, a ring that does not last."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from vsync.helpers.text import duration
from vsync.monitoring.health.finding import (
    Details,
    Diagnosis,
    critical,
    fresh_facts,
    is_primary,
    names,
    quorum_code,
    warning,
)
from vsync.monitoring.health.network import (
    STARTED_US,
    broken_paths,
    explained_nodes,
    lossy_hosts,
    refusals,
    refused_nodes,
    sightings,
    troubled_nodes,
)
from vsync.monitoring.health.sick_hosts import diagnosed_nodes, sick_nodes
from vsync.monitoring.health.votes import not_named
from vsync.types.status.node import Dropped, NodeRow, Status

LATELY_US = 60_000_000
BREAKS = 4  #: of the ring in that time, if they cost the same node or none
SEPARATED_BY_LOSS = "running, but separated from this node by packet loss"

_ABSENT = ("left", "died", "failed", "disk_hung", "apart")  #: causes that have a code of their own
_DECLARES_OFF = "--off"  #: the option of ``vsync view set`` that overrides the quorum
_VAGUE = ("absent_apart", "absent_lossy", "absent_silent")  #: the finding about a sick host replaces these codes


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    yield from _quorum(status)
    yield from _absent(status)
    yield from _dropped(status)
    yield from _breaks(status)


def dropped(status: Status) -> dict[int, Dropped]:
    """Return the nodes that have dropped out lately. The others know the cause better than the node itself."""
    rows = [(row["id"] != each["id"], each) for row in fresh_facts(status) for each in row.get("dropped", ())]
    return {each["id"]: each for _, each in sorted(rows, key=lambda row: (row[0], -row[1]["ago_us"]))}


def _dropped(status: Status) -> Iterator[Diagnosis]:
    """One that is still absent has another finding."""
    members = {row["id"] for row in status["nodes"] if row["member"]}
    for node, row in sorted(dropped(status).items()):
        if node in members and status["view"] is not None and status["view"]["primary"]:
            name = names(status, [node])
            cause = f"{name} dropped out of the cluster {duration(row['ago_us'])} ago, and is back: {row['why']}"
            yield warning("members", "dropped_out", cause, name)


def _quorum(status: Status) -> Iterator[Diagnosis]:
    me, code, problem = status["node"]["name"], quorum_code(status), status["quorum"]["problem"]
    missing = [row["name"] for row in status["nodes"] if not row["member"]]
    nodes = status["services"].get("nodes")
    if nodes and nodes.get("outside") and (outside := nodes.get("problem")):
        code, problem = outside["code"], outside
    why, hint = (problem["cause"], problem["hint"]) if problem else (status["quorum"]["why"], "")
    if status["view"] is None:
        yield critical("quorum", "no_view", f"{me} grants no locks: it has no view yet")
    elif not is_primary(status):
        if code == "no_quorum" and status["node"]["id"] in diagnosed_nodes(status):
            code = "no_quorum_here"
        elif code == "no_quorum" and status["node"]["id"] in troubled_nodes(status):
            code = "no_quorum_lossy"
        details = Details(as_node=_as_node(status)) if code in ("removed", "unlisted") else _if_all_are_gone(status)
        details.update(_if_all_have_moved(status))
        details["hint"] = _safe_hint(status, code, hint)
        cause = f"{me} has no quorum and grants no locks: {why}"
        yield critical("quorum", code, cause, *missing, **details)
    elif missing and code == "overridden":
        cause = (
            "an operator has overridden the quorum: the members have too few votes, "
            "and a restart or a join cancels the override"
        )
        yield warning("quorum", code, cause, *missing, **_if_all_are_gone(status))


def _as_node(status: Status) -> str:
    """Return the arguments of ``vsync nodes add`` for this node."""
    own = next(row for row in status["nodes"] if row["id"] == status["node"]["id"])
    return shlex.join([own["name"], *own["address"].split(", "), "--id", str(own["id"])])


def _if_all_are_gone(status: Status) -> Details:
    """Return what continuing without the absent nodes takes, unless another node may be running."""
    emptied = [row["name"] for row in status["nodes"] if sightings(status).get(row["id"]) == "waiting"]
    if signs := signs_of_life(status):
        return {"signs_of_life": signs, "emptied": emptied}
    if status["quorum"].get("policy") == "manual" or not (is_primary(status) or has_looked(status)):
        return {"emptied": emptied}
    removable = {row["name"]: row["votes"] for row in status["nodes"] if not row["member"]}
    votes = sum(row["votes"] for row in status["nodes"] if row["member"])
    return {"removable": removable, "needs_vote": not votes, "emptied": emptied, "present_votes": votes}


def _if_all_have_moved(status: Status) -> Details:
    """Hosts that have moved simultaneously call each other's old addresses, so none of them ever hears another."""
    absent, seen = status.get("absent", ()), sightings(status)
    if not absent or any(row["cause"] != "never_heard" for row in absent) or "waiting" in seen.values():
        return {}
    nodes = status["nodes"]
    return {
        "everyone": [row["name"] for row in nodes],
        "not_running": [row["name"] for row in nodes if not row["member"] and seen.get(row["id"]) == "closed"],
        "links": len(nodes[0]["address"].split(", ")),
    }


def _safe_hint(status: Status, code: str, hint: str) -> str:
    """The quorum policy knows only the members, so its hint may ask the operator to vouch for running nodes."""
    vouches_for_others = code == "not_begun" or _DECLARES_OFF in hint
    if vouches_for_others and (signs := signs_of_life(status)):
        return f"restore contact with the other nodes: {'; '.join(signs)}"
    if vouches_for_others and not has_looked(status):
        return "wait a moment, and run vsync check again: other nodes may not have been heard yet"
    return hint or "docs/quorum.md explains this result"


def _absent(status: Status) -> Iterator[Diagnosis]:
    """One finding for all nodes that are absent for one cause."""
    if status["view"] is None:
        return
    spare = not_named(status)  # absent on purpose
    if status["node"]["name"] in spare:
        return
    explained, sick = explained_nodes(status), diagnosed_nodes(status)
    by_code: dict[str, list[tuple[NodeRow, str]]] = {}
    for row in status["nodes"]:
        if not row["member"] and row["name"] not in spare and row["id"] not in explained:
            code, text = _why_absent(status, row["id"])
            one_side_is_sick = row["id"] in sick or status["node"]["id"] in sick
            if one_side_is_sick and code in _VAGUE:
                continue
            by_code.setdefault(code, []).append((row, f"{row['name']}, {text}"))
    can_remove = is_primary(status) and not quorum_code(status)
    for code, rows in by_code.items():
        on_probation = any(sick[row["id"]]["probation_us"] for row, _ in rows if row["id"] in sick)
        removable = {row["name"]: row["votes"] for row, _ in rows} if can_remove and not on_probation else {}
        cause = f"absent: {'; '.join(text for _, text in rows)}"
        yield warning("members", code, cause, *(row["name"] for row, _ in rows), removable=removable)


def _why_absent(status: Status, node: int) -> tuple[str, str]:
    """Return the code, and the words that follow the node's name."""
    told = {row["id"]: (row["cause"], row["text"]) for row in status.get("absent", ())}
    cause, text = told.get(node, ("silent", "for a reason that this daemon does not report"))
    if node in refused_nodes(status):
        return "absent_refused", "refused"
    if sightings(status).get(node) == "waiting":
        return "absent_emptied", "its host has an empty disk, and is waiting to join again"
    if quorum_code(status) == "overridden" and cause not in RUNNING:  # a start could make a second primary view
        return "absent_overridden", text
    if cause in ("cut", "apart") and broken_paths(status):
        return "absent_cut", text
    if cause in ("cut", "apart") and troubled_nodes(status) & {node, status["node"]["id"]}:
        return "absent_lossy", SEPARATED_BY_LOSS
    if cause == "silent" and not is_primary(status) and status["node"]["id"] in lossy_hosts(status):
        return "absent_lossy", f"{text}, while this node's paths lose packets"
    if cause == "never_heard" and "corosync" in status.get("transport", {}):
        return "absent_from_group", text
    if cause in ("silent", "never_heard") and sightings(status).get(node) == "closed":
        return "absent_not_running", "its host is up, but refuses connections to vsyncd"
    if cause in ("silent", "never_heard") and sightings(status).get(node) == "stalled":
        return "absent_stalled", "its host accepts connections, but vsyncd does not respond: it is paused or hangs"
    if cause == "apart" and (delay := status["ring"].get("backoff", {}).get(str(node))):
        text = f"running, but this node could not form a ring with it, and tries again in {duration(delay)}"
    return f"absent_{cause}" if cause in _ABSENT else "absent_silent", text


def _breaks(status: Status) -> Iterator[Diagnosis]:
    """A rolling restart costs each node once, and is no finding. Nor are the views that commands cause."""
    lately = [row for row in status.get("history", ()) if row["ago_us"] < LATELY_US]
    lately = [row for row in lately if row["left"] or row["code"] not in ("nodes_changed", "started")]
    breaks = [[row for row in lately if node["id"] in row["left"]] for node in status["nodes"]]
    most = max([*breaks, [row for row in lately if not row["left"] and not row["joined"]]], key=len)
    if len(most) >= BREAKS:
        cause = f"the ring was re-formed {len(most)} times in the last minute; latest cause: {most[-1]['text']}"
        yield warning("ring", "ring_unstable_lossy" if troubled_nodes(status) else "ring_unstable", cause)


# -- signs of life ---------------------------------------------------------------------------------------------
# Whether a node outside this view may be running. While one may, no override of the quorum is advised.
#
# The node list of a node that was away may be outdated: its nodes can all be gone, while nodes that were added
# later hold the quorum. Those are unknown here and may have a newer key, so every refused caller counts, whoever it
# is.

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
