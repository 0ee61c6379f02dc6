"""What is wrong with a cluster, and what to do: the status of a node goes in, findings come out. Pure.

A status of an older release has fewer facts, and gives fewer findings.
"""

from __future__ import annotations

from vsync.health import hosts, membership, network, remote, services, versions
from vsync.health.finding import CHECKS, Finding, Level, level
from vsync.health.hosts import unreachable
from vsync.health.services import longest_wait
from vsync.status.node import Status

__all__ = ["CHECKS", "Finding", "Level", "findings", "level", "longest_wait", "unreachable"]


def findings(status: Status) -> list[Finding]:
    """Return all that needs an operator now, the worst first."""
    found = [*membership.check(status), *network.check(status), *hosts.check(status), *services.check(status)]
    found += [*remote.check(status), *versions.check(status)]
    return sorted(dict.fromkeys(found), key=lambda each: (-each.level, CHECKS.index(each.check)))
