"""Checks of what is between the nodes: refusals, paths, redundant links, keys."""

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
    warning,
)
from vsync.monitoring.health.join_ports import explained_nodes, sightings
from vsync.types.status.node import Corosync, Refusal, Status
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
