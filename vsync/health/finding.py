"""A finding, and the words that all checks use."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum

from vsync.status.node import NodeFacts, Status

__all__ = ["CHECKS", "LOG", "Finding", "Level", "advice", "fresh_facts", "level", "names", "warning"]

#: What findings are about. Causes stand before their effects.
CHECKS = (
    "daemon", "corosync", "quorum", "refused", "disk", "paths", "members", "links", "descriptors", "pauses",
    "ring", "clock", "configuration", "versions", "keys", "fencing", "recovery", "locks",
)  # fmt: skip
LOG = "journalctl -u vsyncd"
#: Where the remedy begins in a message of the daemon.
_IMPERATIVE = re.compile(
    r"[:;] (?=(?:set|stop|compare|clear|run|install|give|list|make|correct|paste|every node needs|dlm space set) )"
)


class Level(IntEnum):
    """How bad it is. The numbers are the exit codes of monitoring plugins."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that is wrong. The texts may contain users' names, and are not escaped."""

    level: Level
    check: str  #: one of ``CHECKS``
    cause: str
    remedy: str

    def as_dict(self) -> dict[str, str]:
        """As ``vsync check --json`` has it."""
        return {"level": self.level.name.lower(), "check": self.check, "cause": self.cause, "remedy": self.remedy}


def level(found: Iterable[Finding]) -> Level:
    """Return the highest level."""
    return max((each.level for each in found), default=Level.OK)


def warning(check: str, cause: str, remedy: str) -> Finding:
    """Return a finding that does not keep this node from granting locks."""
    return Finding(Level.WARNING, check, cause, remedy)


def advice(message: str, otherwise: str) -> tuple[str, str]:
    """Return cause and remedy of a message. ``otherwise`` is the remedy for one that has none."""
    cause, *remedy = _IMPERATIVE.split(message, maxsplit=1)
    return cause, remedy[0] if remedy else otherwise


def names(status: Status, nodes: Iterable[int]) -> str:
    """Return the names of the nodes with these ids."""
    known = {row["id"]: row["name"] for row in status["nodes"]}
    return ", ".join(known.get(node, f"node {node}") for node in sorted(set(nodes)))


def fresh_facts(status: Status) -> list[NodeFacts]:
    """Return what nodes say of themselves now."""
    return [row for row in status.get("facts", ()) if row["fresh"]]
