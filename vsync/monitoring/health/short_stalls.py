"""Suggests calm timers if they would have kept a stalled node in the cluster.

Each daemon records its last pause, and the members record who has dropped out and when.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vsync.helpers.lately import LATELY_US
from vsync.helpers.text import duration
from vsync.monitoring.health.finding import Details, Diagnosis, Level, fresh_facts, is_primary
from vsync.monitoring.health.membership import dropped
from vsync.types.presets import CALM
from vsync.types.status.node import NodeFacts, Status

VIEW_CHANGE_US = 2_000_000  #: a node counts as dropped when the view without it is installed, which takes time


def stalled_nodes(status: Status) -> list[NodeFacts]:
    """Return the nodes that have lately been excluded for a stall that calm timers tolerate."""
    ago_us = {node: row["ago_us"] for node, row in dropped(status).items() if row["ago_us"] < LATELY_US}
    return [row for row in fresh_facts(status) if row["id"] in ago_us and _was_stalled(row, ago_us[row["id"]])]


def check(status: Status, settings: Mapping[str, Any]) -> Iterator[Diagnosis]:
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
