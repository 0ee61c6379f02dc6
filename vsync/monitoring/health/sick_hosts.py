"""Checks of the nodes that the primary ring keeps out, and the words that describe them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from vsync.helpers.text import duration
from vsync.monitoring.health.finding import ANY_MEMBER, Details, Diagnosis, fresh_facts, names, warning
from vsync.monitoring.health.network import broken_paths, explained_nodes, lossy_hosts, troubled_nodes
from vsync.types.status.node import SickNode, Status, lock_summary


class _Words(NamedTuple):
    observed: str
    likely_causes: str


SYMPTOMS = {
    "silent": _Words("it stopped answering", "pauses, a hung disk or a network port that goes up and down"),
    "slow": _Words("it answers too late", "overload, swapping, a CPU quota, or a slow or unstable network"),
    "lossy": _Words("it answers only some probes", "a faulty cable, interface or switch port (ip -s link)"),
    "deaf": _Words(
        "its packets arrive, but it does not answer", "a firewall, or a switch port that drops large packets"
    ),
    "path": _Words("it did not reach every member", "a firewall, a wrong route or an unstable network"),
    "view_change": _Words("view changes with it stall", "a slow or hung disk under the state directory (dmesg)"),
    "crashes": _Words(
        "its daemon crashed soon after joining", "the cause of the crash, in the daemon's log and in dmesg"
    ),
}


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    for node, row in diagnosed_nodes(status).items():
        name, details = names(status, [node]), Details(hint=_words(row).likely_causes)
        if node in lossy_hosts(status):
            details["hint"] = "the network fault that the finding about paths reports"
        if node == status["node"]["id"]:
            details["member"] = ANY_MEMBER
        elif node not in _known_here(status):  # only a member that knows of a probation can end it
            details["member"] = _told_by_members(status)[node][0]
        cause = f"{name} is {condition(row)}; {consequence(status, row)}"
        yield warning("members", "on_probation" if row["probation_us"] else "kept_out", cause, name, **details)


def sick_nodes(status: Status) -> dict[int, SickNode]:
    """Return the sick nodes by id, perhaps including this one."""
    return {node: row for node, (_, row) in _told_by_members(status).items()} | _known_here(status)


def _known_here(status: Status) -> dict[int, SickNode]:
    return {row["node"]: row for row in status.get("ring", {}).get("sick_nodes", ())}


def _told_by_members(status: Status) -> dict[int, tuple[str, SickNode]]:
    """A member that has joined after the failures of a node does not keep it out itself, but the others do."""
    is_member = {row["id"]: row["member"] for row in status.get("nodes", ())}
    told = [(row, each) for row in fresh_facts(status) for each in row.get("sick_nodes", ())]
    return {
        each["node"]: (row["name"], each)
        for row, each in sorted(told, key=lambda pair: pair[1]["probation_us"])
        if row["primary"] and is_member.get(row["id"]) and is_member.get(each["node"]) is False
    }


def diagnosed_nodes(status: Status) -> dict[int, SickNode]:
    """Return the sick nodes that get a finding here: those on probation, and those without a more exact finding."""
    explained = troubled_nodes(status) | {node for path in broken_paths(status) for node in path}
    explained |= {row["id"] for row in fresh_facts(status) if row["disk"]["state"] == "hung"}
    if by_join_port := explained_nodes(status):
        explained |= {*by_join_port, status["node"]["id"]}
    return {node: row for node, row in sick_nodes(status).items() if row["probation_us"] or node not in explained}


def condition(row: SickNode) -> str:
    """Return the remaining probation and the symptom, in words that follow "NAME is"."""
    observed = _words(row).observed
    if not row["probation_us"]:
        return f"kept out until it answers all members in time: {observed}"
    return f"on probation for another {duration(row['probation_us'])}, after {row['failures']} failures: {observed}"


def consequence(status: Status, row: SickNode) -> str:
    """Return what this means for the programs on the sick host."""
    text = "its programs are granted no locks meanwhile"
    keep_ms = locks.get("keep_ms") if (locks := lock_summary(status)) else 0
    if keep_ms and row["probation_us"]:
        text += f", and lose their kept locks if the probation outlasts keep_ms ({keep_ms / 1000:g} s)"
    return text


def _words(row: SickNode) -> _Words:
    """A daemon of a later release may report further symptoms."""
    return SYMPTOMS.get(row["symptom"]) or _Words(f"its symptom is {row['symptom']}", "the cause in the log")
