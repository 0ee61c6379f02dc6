"""Checks of each node's host and process: pauses, disk, descriptors, clock, its next start."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Protocol

from vsync.helpers.lately import LATELY_US
from vsync.helpers.text import duration
from vsync.monitoring.health.finding import (
    Details,
    Diagnosis,
    Finding,
    Level,
    Site,
    fresh_facts,
    is_primary,
    warning,
)
from vsync.monitoring.health.membership import dropped
from vsync.monitoring.health.remedies import with_remedy
from vsync.types.presets import CALM
from vsync.types.status.node import NodeFacts, Status

CLOCK_US = 10_000_000  #: by which wall clocks may differ


class Trouble(Protocol):
    """Why a daemon does not answer, as ``vsync.client.probe`` finds it."""

    @property
    def kind(self) -> str: ...
    @property
    def text(self) -> str: ...
    @property
    def remedy(self) -> str: ...
    @property
    def command(self) -> str: ...


def unreachable(why: Exception | Trouble, site: Site | None = None) -> Finding:
    """Return the finding for a daemon that gives no status. Of one that this user may not ask nothing is known."""
    if isinstance(why, Exception):
        kind = "denied" if isinstance(why.__cause__, PermissionError) else "no_answer"
        cause, details = str(why) or "the daemon does not answer", Details()
    else:
        kind, cause, details = why.kind, why.text, {"hint": why.remedy, "command": why.command}
    level = Level.UNKNOWN if kind == "denied" else Level.CRITICAL
    found = Diagnosis(level, "daemon", f"daemon_{kind}", cause, (), details)
    return with_remedy(found, replace(site or Site(), needs_url=False))


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    facts = fresh_facts(status)
    for row in facts:
        yield from _pauses(row)
        yield from _disk(row)
        yield from _descriptors(row)
        yield from _next_start(row)
        if row.get("drains") and not row["local"]:  # its own lock service says more
            yield warning("locks", "draining", f"{row['name']} is draining and grants no new locks", row["name"])
    yield from _clocks(facts)


def _pauses(row: NodeFacts) -> Iterator[Diagnosis]:
    name, pauses = row["name"], row["pauses"]
    if pauses["last_ago_us"] is not None and pauses["last_ago_us"] < LATELY_US:
        cause = f"{name} stalled for {duration(pauses['last_us'])}, {duration(pauses['last_ago_us'])} ago"
        yield warning("pauses", "paused", cause, name)


def _disk(row: NodeFacts) -> Iterator[Diagnosis]:
    name, disk = row["name"], row["disk"]
    which = f"the disk of {name}'s state directory"
    if disk["state"] == "slow":
        cause = f"{which} is slow: a write took {duration(disk['slow_us'])}"
        cause += f", {duration(ago)} ago" if (ago := disk.get("slow_ago_us")) else ""
        yield warning("disk", "disk_slow", cause, name)
    elif disk["state"] == "full" and row.get("no_inodes"):
        yield warning("disk", "disk_no_inodes", f"{which} has run out of inodes, so keys cannot be changed", name)
    elif disk["state"] == "full":
        yield warning("disk", "disk_full", f"{which} is full", name)
    elif disk["state"] == "hung":
        cause = f"{which} hangs: a write has not returned for {duration(disk['slow_us'])}"
        yield warning("disk", "disk_hung", cause, name)
    elif disk["state"] == "failed":
        yield warning("disk", "disk_failed", f"{which} has failed", name)
    if row.get("unwritable"):
        cause = (
            f"{name} cannot write to its state directory, so keys cannot be changed and it would fail to restart"
        )
        yield warning("disk", "disk_unwritable", cause, name)
    if row.get("runtime_full"):
        cause = (
            f"the file system of {name}'s runtime directory is full, so the node refuses new clients, or soon will"
        )
        yield warning("disk", "runtime_full", cause, name)


def _descriptors(row: NodeFacts) -> Iterator[Diagnosis]:
    name, descriptors = row["name"], row["descriptors"]
    if descriptors["short"]:
        used = f"{descriptors['open']} of {descriptors['limit']} are open"
        cause = f"{name} is short of file descriptors for new clients: {used}"
        yield warning("descriptors", "descriptors_short", cause, name)


def _next_start(row: NodeFacts) -> Iterator[Diagnosis]:
    name = row["name"]
    if row.get("start_fails"):
        cause = f"{name} would fail to restart: its configuration or a key file cannot be used"
        yield warning("configuration", "next_start_fails", cause, name)
    for keys, how in row.get("not_applied", ()):
        cause = f"the configuration file of {name} has changes that are not in effect: {keys}"
        yield warning("configuration", "file_not_applied", cause, name, how=how)


def _clocks(facts: list[NodeFacts]) -> Iterator[Diagnosis]:
    """The median counts as right, so a node whose own clock is wrong does not blame the others."""
    ordered = sorted(facts, key=lambda row: row["clock_offset_us"])
    for row in ordered:
        middle = ordered[(len(ordered) - 1) // 2]
        offset = row["clock_offset_us"] - middle["clock_offset_us"]
        if abs(offset) > CLOCK_US:
            how = f"{duration(abs(offset))} {'ahead of' if offset > 0 else 'behind'}"
            cause = f"the clock of {row['name']} is {how} that of {middle['name']}"
            yield warning("clock", "clock_differs", cause, row["name"])


# -- short stalls ----------------------------------------------------------------------------------------------
# Suggests calm timers if they would have kept a stalled node in the cluster.
#
# Each daemon records its last pause, and the members record who has dropped out and when.

VIEW_CHANGE_US = 2_000_000  #: a node counts as dropped when the view without it is installed, which takes time


def stalled_nodes(status: Status) -> list[NodeFacts]:
    """Return the nodes that have lately been excluded for a stall that calm timers tolerate."""
    ago_us = {node: row["ago_us"] for node, row in dropped(status).items() if row["ago_us"] < LATELY_US}
    return [row for row in fresh_facts(status) if row["id"] in ago_us and _was_stalled(row, ago_us[row["id"]])]


def check_stalls(status: Status, settings: Mapping[str, Any]) -> Iterator[Diagnosis]:
    """Return a note, which leaves the exit code alone. ``settings``: those in effect, which no status has."""
    stalled = stalled_nodes(status)
    if stalled and is_primary(status) and settings["timing.token_ms"] < CALM.token_ms:
        stalls = ", ".join(f"{row['name']} stalled for {duration(row['pauses']['last_us'])}" for row in stalled)
        cause = f"calm timers tolerate stalls like those that got nodes excluded: {stalls}"
        values = (f"{key.removeprefix('timing.')} = {ms}" for key, ms in CALM.changes(settings).items())
        names = tuple(row["name"] for row in stalled)
        yield Diagnosis(Level.OK, "pauses", "short_stalls", cause, names, Details(setting=", ".join(values)))


def _was_stalled(row: NodeFacts, dropped_ago_us: int) -> bool:
    """The exclusion must fall into the pause, so that a pause is not blamed for a crash or a network fault."""
    pauses = row["pauses"]
    if pauses["last_ago_us"] is None or pauses["last_us"] >= 1000 * CALM.token_ms:
        return False
    if row["uptime_us"] + row["age_us"] < dropped_ago_us + VIEW_CHANGE_US:
        return False  # the previous process may have been dropped, and a daemon often stalls while it starts
    return -VIEW_CHANGE_US <= dropped_ago_us - pauses["last_ago_us"] <= pauses["last_us"]
