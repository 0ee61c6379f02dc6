"""A finding, and the words that all checks use."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from enum import IntEnum
from typing import Any, TypedDict, Unpack

from vsync.monitoring.health.steps import Step
from vsync.types.status.node import NodeFacts, Status

#: What findings are about. Causes stand before their effects.
CHECKS = (
    "daemon", "corosync", "quorum", "refused", "disk", "paths", "members", "links", "descriptors", "pauses",
    "ring", "clock", "configuration", "versions", "keys", "fencing", "recovery", "locks",
)  # fmt: skip


class Level(IntEnum):
    """How bad it is. The numbers are the exit codes of monitoring plugins."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


class Details(TypedDict, total=False):
    """What a remedy needs to know besides the code and the nodes."""

    hint: str | None  #: the advice of the daemon or service
    command: str | None  #: that advice, if it is a command
    member: str  #: a node that can invite or remove
    address: str  #: of a refused machine
    as_node: str  #: the arguments of ``vsync nodes add``
    removable: dict[str, int]  #: absent nodes that may be given up, with their votes
    needs_vote: bool  #: no member has a vote
    emptied: list[str]  #: absent nodes at whose addresses hosts with empty disks are waiting to join
    present_votes: int
    signs_of_life: list[str]  #: why an override is not advised
    vote_changes: list[tuple[str, int]]  #: node and new votes, in this order
    tie_breaker: bool
    return_suffices: bool  #: with the absent nodes, the cluster would survive a failure
    only_node: bool
    stopped: bool
    former_config: object  #: it must be deleted before this host can found a cluster
    everyone: list[str]  #: all nodes, if all may have new addresses
    not_running: list[str]  #: those of them whose old addresses are in use, but refuse connections
    links: int
    udp: bool
    holder: str  #: of a lock that ``command`` breaks: ``local``, ``remote``, ``orphan`` or ``parked``
    # These only fill gaps in a text.
    config: object
    state_dir: object
    interface: str
    link: int
    peer: str
    port: int
    ports: str
    ends: str
    senders: str
    where: str
    how: str
    pending: str
    setting: str


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """What a check has found, without a remedy yet."""

    level: Level
    check: str  #: one of ``CHECKS``, or "replicas", which no status shows
    code: str
    cause: str
    nodes: tuple[str, ...] = ()  #: the names of those that the remedy is about
    details: Details = field(default_factory=Details)

    @property
    def node(self) -> str:
        """The first of the nodes, or nothing."""
        return self.nodes[0] if self.nodes else ""

    @property
    def names(self) -> str:
        """The nodes, for a sentence."""
        return ", ".join(self.nodes)


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that is wrong. The texts may contain users' names, and are not escaped."""

    level: Level
    check: str  #: one of ``CHECKS``, or "replicas", which no status shows
    cause: str
    remedy: str  #: the steps in one line
    code: str = ""  #: stays the same when the texts change
    steps: tuple[Step, ...] = ()
    uncertainty: str = ""  #: why the cause is only a guess; empty if it was observed

    def as_dict(self) -> dict[str, Any]:
        """As ``vsync check --json`` has it."""
        steps = list(map(asdict, self.steps))
        return {**asdict(self), "level": self.level.name.lower(), "steps": steps, "certain": not self.uncertainty}


def level(found: Iterable[Finding]) -> Level:
    """Return the highest level."""
    return max((each.level for each in found), default=Level.OK)


def warning(check: str, code: str, cause: str, *nodes: str, **details: Unpack[Details]) -> Diagnosis:
    """Return a diagnosis that does not keep this node from granting locks."""
    return Diagnosis(Level.WARNING, check, code, cause, nodes, details)


def critical(check: str, code: str, cause: str, *nodes: str, **details: Unpack[Details]) -> Diagnosis:
    """Return a diagnosis that stops locks, or makes them unsafe."""
    return Diagnosis(Level.CRITICAL, check, code, cause, nodes, details)


def is_primary(status: Status) -> bool:
    """True if the node is in a primary view."""
    return status["view"] is not None and status["view"]["primary"]


def quorum_code(status: Status) -> str:
    """Return why the view is not primary by its votes, or nothing."""
    return problem["code"] if (problem := status["quorum"]["problem"]) else ""


def names(status: Status, nodes: Iterable[int]) -> str:
    """Return the names of the nodes with these ids."""
    known = {row["id"]: row["name"] for row in status["nodes"]}
    return ", ".join(known.get(node, f"node {node}") for node in sorted(set(nodes)))


def fresh_facts(status: Status) -> list[NodeFacts]:
    """Return what nodes say of themselves now."""
    return [row for row in status.get("facts", ()) if row["fresh"]]
