"""Checks of what is between the nodes: refusals, paths, redundant links, keys and join ports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from vsync.helpers.shapes import parse_address
from vsync.monitoring.health.finding import (
    Details,
    Diagnosis,
    Level,
    critical,
    fresh_facts,
    is_primary,
    names,
    quorum_code,
    warning,
)
from vsync.types.status.node import Corosync, NodeRow, Refusal, Sighting, Status
from vsync.types.status.problem import Problem

STARTED_US = 5_000_000  #: a younger daemon may not have its connections yet
_MAY_BE_OUTDATED = (
    "run vsync check on the hosts that are in the cluster now, which this node may not list: "
    "it may have missed a change of the cluster key"
)


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    transport = status.get("transport", {})
    if "corosync" in transport:
        yield from _corosync(transport["corosync"])
    yield from _lost_addresses(status)
    yield from _refused(status)
    yield from _paths(status)
    yield from _small_only(status)
    yield from _loss(status)
    yield from _links(status)
    for text in transport.get("warnings", ()):
        yield warning("links", "address_unusable", text)
    changing = [row["node"] for row in transport.get("keys", ()) if row["next_key"] or row["previous_key"]]
    if changing and "key_store" not in status:  # the key store tells that itself
        yield warning(
            "keys", "key_change_unfinished", f"two cluster keys are accepted at {names(status, changing)}"
        )


def refused_nodes(status: Status) -> set[int]:
    """Return the ids of the nodes that this one refuses."""
    return {row["node"] for row in refusals(status) if row["node"]}


def broken_paths(status: Status) -> set[tuple[int, int]]:
    """Return sender and receiver wherever both run, and no link carries frames from the one to the other.

    A refusal explains that, and so does packet loss, during which paths fall silent for seconds.
    """
    running = [row for row in fresh_facts(status) if row["uptime_us"] > STARTED_US]
    running = [row for row in running if row["disk"]["state"] != "hung"]  # it reads no frames meanwhile
    found = {(a["id"], b["id"]) for a in running for b in running if a is not b and a["id"] not in b["hears"]}
    explained = refused_nodes(status) | lossy_hosts(status)
    return {path for path in found if explained.isdisjoint(path)}


def lossy_hosts(status: Status) -> set[int]:
    """Return the nodes at which packets are probably lost: the common end of several such paths, or both of one."""
    pairs = {(min(path[:2]), max(path[:2])) for path in (*_lossy_paths(status), *_narrow_paths(status))}
    return {end for node, others in _by_common_end(pairs) for end in ([node] if others[1:] else [node, *others])}


def reached_by_tcp_only(status: Status) -> list[int]:
    """Return the nodes that are reachable, but not on the direct path."""
    links = status.get("transport", {}).get("links", ())
    direct = {row["node"] for row in links if row.get("path") == "direct"}
    return sorted({row["node"] for row in links if row.get("path") == "tcp" and row["state"] == "up"} - direct)


def closed_direct_paths(status: Status) -> Iterator[Diagnosis]:
    """Return notes, because locks only become slower."""
    facts = {row["id"]: row for row in fresh_facts(status) if row["uptime_us"] > STARTED_US}
    own, lossy, tcp_only = facts.get(status["node"]["id"]), troubled_nodes(status), reached_by_tcp_only(status)
    for row in (row for row in status["nodes"] if row["member"] and row["id"] in tcp_only):
        if own and row["id"] in facts and row["id"] not in lossy:
            ports = dict.fromkeys(str(parse_address(address)[1]) for address in row["address"].split(", "))
            cause = (
                f"locks are slower, because the direct path to {row['name']} is closed and TCP carries all frames"
            )
            details = Details(ports=f"port {' and '.join(ports)}")
            yield Diagnosis(Level.OK, "paths", "direct_path_closed", cause, (row["name"],), details)


def troubled_nodes(status: Status) -> set[int]:
    """Return the nodes at either end of a path that loses packets."""
    return {node for path in (*_lossy_paths(status), *_narrow_paths(status)) for node in path[:2]}


def _lossy_paths(status: Status) -> dict[tuple[int, int], float]:
    rows = (loss for row in fresh_facts(status) for loss in row.get("loss", ()))
    return {(loss["source"], loss["target"]): loss["percent"] for loss in rows}


def _narrow_paths(status: Status) -> set[tuple[int, int, int]]:
    """Return sender, receiver and link wherever large packets are dropped."""
    return {(row["id"], node, link) for row in fresh_facts(status) for node, link in row.get("small_only", ())}


def _lost_addresses(status: Status) -> Iterator[Diagnosis]:
    level = Level.WARNING if is_primary(status) else Level.CRITICAL
    reaches_others = not set(sightings(status).values()) <= {"silent"}
    everyone = [] if reaches_others else [row["name"] for row in status["nodes"]]
    for address in status.get("transport", {}).get("lost_addresses", ()):
        me = status["node"]["name"]
        cause = f"the host of {me} no longer has the address {address}, at which the other nodes expect it"
        details: Details = {"everyone": everyone, "links": len(status["nodes"][0]["address"].split(", "))}
        yield Diagnosis(level, "daemon", "address_lost", cause, (me,), details)


def _small_only(status: Status) -> Iterator[Diagnosis]:
    narrow, udp = _narrow_paths(status), status.get("transport", {}).get("name") == "udp"
    for link in sorted({link for _, _, link in narrow}):
        for node, others in _by_common_end({(min(a, b), max(a, b)) for a, b, each in narrow if each == link}):
            one, rest = names(status, [node]), names(status, others)
            senders = [other for other in others if (other, node, link) in narrow]
            cause = f"{one} gets small packets from {names(status, senders)}" if senders else ""
            cause = cause or f"{rest} {'get' if len(others) > 1 else 'gets'} small packets from {one}"
            cause += f" but no large ones{f' over link {link}' if link else ''}"
            yield warning("paths", "small_packets_only", cause, ends=f"{one} and {rest}", udp=udp)


def _loss(status: Status) -> Iterator[Diagnosis]:
    """Large packets that are dropped count as loss, too, but have their own finding."""
    narrow = {frozenset(path[:2]) for path in _narrow_paths(status)}
    loss = {path: percent for path, percent in _lossy_paths(status).items() if frozenset(path) not in narrow}
    for node, others in _by_common_end({(min(path), max(path)) for path in loss}):
        most = max(percent for path, percent in loss.items() if node in path and not set(path).isdisjoint(others))
        one, rest = names(status, [node]), names(status, others)
        if len(others) > 1:
            cause, where = f"the host of {one} loses packets: up to {most:.0f} % on its paths with {rest}", one
        else:
            where = f"{one} and {rest}"
            cause = f"the path between {where} loses {most:.0f} % of its packets"
        yield warning("paths", "packet_loss", cause, where=where)


def _corosync(said: Corosync) -> Iterator[Diagnosis]:
    if said["problem"]:
        yield critical("corosync", "corosync_unusable", said["problem"])
    if said["timers"]:
        yield warning("corosync", "corosync_timers", said["timers"])


def refusals(status: Status) -> list[Refusal]:
    """Return whom the ring or the transport has refused in the last seconds."""
    return [*status["ring"]["refused"], *status.get("transport", {}).get("refused", ())]


def _refused(status: Status) -> Iterator[Diagnosis]:
    absent = {row["id"]: row["name"] for row in status["nodes"] if not row["member"]}
    explained = explained_nodes(status)
    for row in refusals(status):
        problem = row.get("problem") or Problem("bad_frame", row["why"]).row(managed=False)
        code = problem["code"]
        if code == "other_key" and explained and row["node"] in (None, *explained):
            continue
        # A sender with the id of a member is another process: nobody must be sent to stop the member.
        who = absent.get(row["node"] or 0) or row.get("source", "a sender")
        if code == "other_key" and _was_always_alone(status):
            cause = f"another cluster counts this address as one of its nodes, and can grant the same locks: {who}"
            yield critical("refused", "called_by_other_cluster", f"{cause} has a different cluster key")
            continue
        level = Level.CRITICAL if code == "other_lineage" else Level.WARNING
        address = problem.get("address", "")
        is_ambiguous = not address or any(address in node["address"].split(", ") for node in status["nodes"])
        details: Details = {"hint": problem["hint"], "address": "the refused machine" if is_ambiguous else address}
        if code == "other_key" and "key_store" in status and not row["node"] and not is_primary(status):
            details["hint"] = _MAY_BE_OUTDATED
        if code == "id_twice" and "key_store" in status and address and row["node"] in absent:
            yield _at_other_address(status, who, address)
            continue
        yield Diagnosis(level, "refused", code, f"{who} is refused: {problem['cause']}", (), details)


def _at_other_address(status: Status, name: str, address: str) -> Diagnosis:
    """The node is absent, so the caller may be that node after a move which no quorum could order."""
    listed = next(row["address"] for row in status["nodes"] if row["name"] == name).split(", ")
    cause = f"{name} is refused: it connects from {address}, but this node expects it at {listed[0]}"
    return warning("refused", "other_address", cause, name, address=address, links=len(listed))


def _was_always_alone(status: Status) -> bool:
    """True for a managed cluster that has never had a second node, so that no caller can be a former one."""
    has_removed_nodes = status["services"].get("nodes", {}).get("removed_ids")
    return "key_store" in status and len(status["nodes"]) == 1 and not has_removed_nodes


def _paths(status: Status) -> Iterator[Diagnosis]:
    broken = broken_paths(status)
    for node, others in _by_common_end({(a, b) for a, b in broken if a < b and (b, a) in broken}):
        ends = f"{names(status, [node])} and {names(status, others)}"
        yield warning(
            "paths", "path_broken", f"{ends} do not hear each other, although they are running", ends=ends
        )
    one_way = {(a, b) for a, b in broken if (b, a) not in broken}
    for node in sorted({b for _, b in one_way}):
        receiver, senders = names(status, [node]), names(status, (a for a, b in one_way if b == node))
        cause = f"{receiver} does not hear {senders}, but the other direction works"
        yield warning("paths", "path_one_way", cause, receiver, senders=senders)


def _links(status: Status) -> Iterator[Diagnosis]:
    """Links between members. Those of an absent node are down as a matter of course."""
    me, members = status["node"]["id"], {row["id"] for row in status["nodes"] if row["member"]}
    own = [row for row in status.get("transport", {}).get("links", ()) if row["node"] in members]
    down = {(me, row["node"], row["link"]) for row in own if row["state"] == "down"}
    down |= {(row["id"], node, link) for row in fresh_facts(status) for node, link in row["links_down"]}
    links = sorted({row["link"] for row in own})
    count = Counter((a, b) for a, b, _ in down)
    # If all links between members count as down, one has just come, or the ring is about to drop it.
    down = {(a, b, link) for a, b, link in down if {a, b} <= members and count[a, b] < len(links)}
    for link in links:
        for node, others in _by_common_end({(min(a, b), max(a, b)) for a, b, each in down if each == link}):
            left = len(links) - max(max(count[node, other], count[other, node]) for other in others)
            rest = "no redundancy is left" if left <= 1 else f"{left} links are left"
            cause = f"link {link} is down between {names(status, [node])} and {names(status, others)}: {rest}"
            ends = [node] if len(others) > 1 else sorted([node, *others])
            yield warning("links", "link_down", cause, *(names(status, [end]) for end in ends), link=link)


def _by_common_end(pairs: set[tuple[int, int]]) -> Iterator[tuple[int, list[int]]]:
    """Return the pairs by the node that most of them have, as the fault is probably there."""
    while pairs:
        ((node, _),) = Counter(end for pair in sorted(pairs) for end in pair).most_common(1)
        yield node, [a if b == node else b for a, b in pairs if node in (a, b)]
        pairs = {pair for pair in pairs if node not in pair}


# -- join ports ------------------------------------------------------------------------------------------------
# Checks of who answers at the join ports of the other nodes. Only a managed node knows that.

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


def check_join_ports(status: Status) -> Iterator[Diagnosis]:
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
