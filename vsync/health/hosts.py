"""Checks of each node's host and process: pauses, disk, descriptors, clock, its next start."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from vsync.health.finding import LOG, Finding, Level, fresh_facts, warning
from vsync.helpers.lately import LATELY_US
from vsync.helpers.text import duration
from vsync.status.node import NodeFacts, Status

__all__ = ["check", "unreachable"]

CLOCK_US = 10_000_000  #: by which wall clocks may differ


class Trouble(Protocol):
    """Why a daemon does not answer, as ``vsync.client.probe`` finds it."""

    @property
    def kind(self) -> str: ...
    @property
    def text(self) -> str: ...
    @property
    def remedy(self) -> str: ...


def unreachable(why: Exception | Trouble) -> Finding:
    """Return the finding for a daemon that gives no status. Of one that this user may not ask nothing is known."""
    if isinstance(why, Exception):
        cause, _, remedy = str(why).partition("; ")
        denied = isinstance(why.__cause__, PermissionError)
    else:
        cause, remedy, denied = why.text, why.remedy, why.kind == "denied"
        if why.kind == "not_running":
            remedy = f"read why it ended ({LOG}); {remedy}"
    level = Level.UNKNOWN if denied else Level.CRITICAL
    return Finding(level, "daemon", cause or "the daemon does not answer", remedy or f"read its log ({LOG})")


def check(status: Status) -> Iterator[Finding]:
    """Return the findings."""
    facts = fresh_facts(status)
    for row in facts:
        yield from _pauses(row)
        yield from _disk(row)
        yield from _descriptors(row)
        yield from _next_start(row)
        if row.get("drains") and not row["local"]:  # its own lock service says more
            remedy = f"restart vsyncd on {row['name']}, or run vsync drain --undo there"
            yield warning("locks", f"{row['name']} drains and grants no new locks", remedy)
    yield from _clocks(facts)


def _pauses(row: NodeFacts) -> Iterator[Finding]:
    name, pauses = row["name"], row["pauses"]
    if pauses["last_ago_us"] is not None and pauses["last_ago_us"] < LATELY_US:
        cause = f"{name} stood still for {duration(pauses['last_us'])}, {duration(pauses['last_ago_us'])} ago"
        yield warning("pauses", cause, f"look on {name} for overload, swapping, a CPU quota or a paused machine")


def _disk(row: NodeFacts) -> Iterator[Finding]:
    name, disk = row["name"], row["disk"]
    which = f"the disk of {name}'s state directory"
    if disk["state"] == "slow":
        cause = f"{which} is slow: a write took {duration(disk['slow_us'])}"
        yield warning("disk", cause, "move state_dir to a disk that is faster or less busy")
    elif disk["state"] == "full":
        yield warning("disk", f"{which} is full", f"free space on {name}: vsyncd cannot start without it")
    elif disk["state"] == "hung":
        cause = f"{which} hangs: a write has not returned for {duration(disk['slow_us'])}"
        yield warning("disk", cause, f"repair that disk or its mount (dmesg on {name})")
    elif disk["state"] == "failed":
        yield warning("disk", f"{which} has failed", f"repair that disk (dmesg on {name}), and start vsyncd")


def _descriptors(row: NodeFacts) -> Iterator[Finding]:
    name, descriptors = row["name"], row["descriptors"]
    if descriptors["short"]:
        used = f"{descriptors['open']} of {descriptors['limit']} are open"
        remedy = f"raise LimitNOFILE of vsyncd on {name}, or end programs that leak connections (ss -xp)"
        yield warning("descriptors", f"{name} is short of file descriptors for new clients: {used}", remedy)


def _next_start(row: NodeFacts) -> Iterator[Finding]:
    name = row["name"]
    if row.get("start_fails"):
        cause = f"{name} would not start again: its configuration or a key file cannot be used"
        yield warning("configuration", cause, f"run vsyncd --check-config on {name}, and correct what it names")
    for keys, remedy in row.get("not_applied", ()):
        cause = f"the file of {name} has changes that are not in force: {keys}"
        yield warning("configuration", cause, f"undo them, or on {name}: {remedy}")


def _clocks(facts: list[NodeFacts]) -> Iterator[Finding]:
    """The median counts as right, so a node whose own clock is wrong does not blame the others."""
    ordered = sorted(facts, key=lambda row: row["clock_offset_us"])
    for row in ordered:
        middle = ordered[(len(ordered) - 1) // 2]
        offset = row["clock_offset_us"] - middle["clock_offset_us"]
        if abs(offset) > CLOCK_US:
            how = f"{duration(abs(offset))} {'ahead of' if offset > 0 else 'behind'}"
            cause = f"the clock of {row['name']} is {how} that of {middle['name']}"
            yield warning("clock", cause, "synchronize the clocks (timedatectl); leases do not depend on them")
