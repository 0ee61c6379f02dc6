"""A finding, the steps of its remedy, and the words that all checks use."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, replace
from enum import IntEnum
from itertools import groupby
from typing import Any, TypedDict, Unpack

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


# -- steps -----------------------------------------------------------------------------------------------------
# The steps of a remedy, and how a command is written for one kind of cluster.

ANY_MEMBER = "a member"  #: the host of a step if no member is known by name
_PROGRAM = "the program that embeds the node"


@dataclass(frozen=True, slots=True)
class Step:
    """One thing to do: a command, or work by hand."""

    action: str  #: ``run``, or the kind of work
    text: str = ""  #: the work in words; for a command perhaps its purpose
    host: str = ""  #: the name or address of a node, or ``ANY_MEMBER``; empty for the host that was checked
    command: str = ""
    when: str = ""  #: the code of a condition that only the operator can judge; empty for the ordinary way
    condition: str = ""  #: that condition in words

    @property
    def lead(self) -> str:
        """The words before the command, or all of them if there is none."""
        if not self.command:
            return self.text
        place = f"on {self.host}:" if self.host else "on this host:"
        return f"{self.text}, {place}" if self.text else place

    def __str__(self) -> str:
        return f"{self.lead} {self.command}".rstrip()


def only_if(when: str, condition: str, steps: Iterable[Step]) -> list[Step]:
    """Return the steps as an alternative to the ordinary way."""
    return [replace(step, when=when, condition=condition) for step in steps]


def alternatives(steps: Iterable[Step]) -> list[tuple[str, list[Step]]]:
    """Return the steps by their condition."""
    return [(condition, list(group)) for condition, group in groupby(steps, lambda step: step.condition)]


def as_text(steps: Iterable[Step]) -> str:
    """Return a remedy in one line."""
    ways = ((condition, "; ".join(map(str, group))) for condition, group in alternatives(steps))
    return "; or ".join(f"{condition}: {way}" if condition else way for condition, way in ways)


@dataclass(frozen=True, slots=True)
class Site:
    """The kind of cluster, as seen from one host. The other hosts are assumed to be set up alike."""

    managed: bool = False
    systemd: bool = False
    container: bool = False  #: the daemon is process 1, so its container is what one starts and stops
    directory: str = ""  #: ``--dir`` of this host
    needs_url: bool = False  #: commands do not find the daemon in that directory by themselves
    node: str = ""  #: the name of this host's node, if it is known
    member: str = ANY_MEMBER  #: where a command that needs the quorum can run
    admits: bool = False  #: the cluster has autopilot, and admits hosts that know its join secret
    removes: bool = False  #: it also removes absent nodes
    likely_directory: str = ""  #: ``--dir`` as the status suggests it, which counts if ``directory`` is not known

    @classmethod
    def of(cls, status: Status) -> Site:
        """Return what the status tells. The path of the state directory shows how a managed node was set up."""
        managed, name, state_dir = "key_store" in status, status["node"]["name"], status.get("state_dir") or ""
        parent, _, last = state_dir.rpartition("/")
        autopilot = status["key_store"].get("autopilot") if "key_store" in status else None
        is_automatic = autopilot is not None and status["quorum"].get("policy") != "manual"
        is_container = status.get("pid") == 1
        return cls(
            managed,
            systemd=managed and parent == "/var/lib/vsync" and last != "state" and not is_container,
            container=is_container,
            likely_directory=parent if managed and last == "state" else "",
            node=name,
            member=name if status["view"] and status["view"]["primary"] else ANY_MEMBER,
            admits=is_automatic and bool(autopilot and autopilot["admits"]),
            removes=is_automatic and bool(autopilot and autopilot["remove_after_ms"]),
        )

    @property
    def may_be_embedded(self) -> bool:
        """A status does not tell a daemon from an embedded node. Only a daemon's files or its service do."""
        return not (self.directory or self.systemd or self.container)

    @property
    def uses_directory(self) -> bool:
        """True if the commands that act on the files of a host need ``--dir``."""
        return bool(self.directory or (self.likely_directory and not self.systemd))

    def on_host(self, host: str, command: str, text: str = "") -> Step:
        """Return a command that acts on the files of a host."""
        option = f" --dir {self._directory(host)}" if self.uses_directory else ""
        return Step("run", text, host, command + option)

    def at_daemon(self, host: str, command: str, text: str = "") -> Step:
        """Return a command that talks to the daemon of a host."""
        variable = f"VSYNC_URL={self._directory(host)}/vsyncd.sock " if self.needs_url else ""
        return Step("run", text, host, variable + command)

    def daemon(self, verb: str, host: str, force: bool = False) -> Step:
        """Return how to ``start`` or ``stop`` the daemon of a host. ``force``: even if that costs a quorum."""
        command = f"vsync {verb}" + " --force" * force
        if self.container:
            return Step(verb, f"{verb} the container of {host or 'this node'}", host)
        if self.directory or (self.systemd and self.managed):
            return self.on_host(host, command)
        if self.systemd:
            return Step("run", "", host, f"systemctl {verb} vsyncd")
        if self.uses_directory:
            return self.on_host(host, command, f"{verb} {_PROGRAM}, or if there is none")
        return Step(verb, f"{verb} vsyncd on {host or 'this host'}, or {_PROGRAM}", host)

    def up(self, host: str) -> Step:
        """Return how a host asks its seeds to admit it."""
        text = f"run vsync up with the cluster's seeds and join secret on {host or 'this host'}"
        return Step("up", f"{text}, or restart {_PROGRAM}" if self.may_be_embedded else text, host)

    def log(self, host: str = "") -> str:
        """Return where the log of a host is."""
        if self.container:
            return "docker logs or kubectl logs"
        if self.uses_directory:
            log = f"{self._directory(host)}/vsyncd.log"
        else:
            log = "journalctl -u vsyncd" if self.systemd else "standard error or log_file"
        return f"{log}, or the log of {_PROGRAM}" if self.may_be_embedded else log

    def _directory(self, host: str) -> str:
        return shlex.quote(self.directory or self.likely_directory) if host in ("", self.node) else "DIR"
