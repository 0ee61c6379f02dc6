"""Which nodes still need the upgrade."""

from __future__ import annotations

import re
from collections.abc import Iterator

from vsync.errors import OLDEST_RELEASE
from vsync.monitoring.health.finding import Diagnosis, critical, fresh_facts, warning
from vsync.types.status.node import Status

_STAGES = ("dev", "a", "b", "rc", None, "post")
_VERSION = re.compile(r"(\d{1,9}(?:\.\d{1,9})*)(?:\.?(dev|a|b|rc|post)(\d{1,9}))?")


def check(status: Status) -> Iterator[Diagnosis]:
    """Return a finding while the nodes run different versions.

    The ring cannot recognize every release that is too old, but each node reports its version.
    """
    if too_old := [row for row in fresh_facts(status) if _order(row["version"])[0] < _order(OLDEST_RELEASE)[0]]:
        each = (f"{row['name']} runs {row['version']}" for row in too_old)
        cause = f"{', '.join(each)}, but this release works only with {OLDEST_RELEASE} or later"
        yield critical("versions", "version_too_old", cause, *(row["name"] for row in too_old))
    elif pending := pending_upgrade(status):
        each = (f"{version} at {', '.join(nodes)}" for version, nodes in _by_version(status))
        yield warning("versions", "versions_differ", f"versions differ: {'; '.join(each)}", pending=pending)


def pending_upgrade(status: Status) -> str:
    """Return the nodes that are older than the newest one, as in ``b, c to 0.7.0``; empty if there are none."""
    versions = _by_version(status)
    older = [node for _, nodes in versions[:-1] for node in nodes]
    return f"{', '.join(older)} to {versions[-1][0]}" if older else ""


def pending_restart(status: Status, installed: str) -> Iterator[Diagnosis]:
    """Return a finding if this node's daemon is older than the release that is ``installed`` on its host."""
    for row in fresh_facts(status):
        if row["id"] == status["node"]["id"] and _order(row["version"]) < _order(installed):
            cause = f"{installed} is installed on {row['name']}, but its daemon still runs {row['version']}"
            yield warning("versions", "restart_pending", cause, row["name"])


def _by_version(status: Status) -> list[tuple[str, list[str]]]:
    """Return each version with the names of the nodes that run it, oldest first."""
    nodes: dict[str, list[str]] = {}
    for row in fresh_facts(status):
        nodes.setdefault(row["version"], []).append(row["name"])
    return [(version, nodes[version]) for version in sorted(sorted(nodes), key=_order)]


def _order(version: str) -> tuple[list[int], int, int]:
    """Return a sort key. A version that cannot be parsed counts as the oldest."""
    match = _VERSION.match(version)
    if match is None:
        return [], 0, 0
    release, stage, number = match.groups()
    return [int(part) for part in release.split(".")], _STAGES.index(stage), int(number or 0)
