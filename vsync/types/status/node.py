"""The status of a node, as ``vsync status --json`` prints it (docs/monitoring.md)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NotRequired, TypedDict

from vsync.types.status.problem import ProblemRow
from vsync.types.status.replicas import StatesStatus

# -- membership


class MemberRow(TypedDict):
    id: int
    name: str
    incarnation: int


class ViewRow(TypedDict):
    id: str
    seq: int
    rep: int
    members: list[MemberRow]
    joined: list[MemberRow]
    left: list[MemberRow]
    primary: bool
    transitional: bool
    reason: str


NODES_CHANGED = "the set of nodes was changed"  #: the ``reason`` of a view that a command has caused


class PastView(TypedDict):
    id: str
    primary: bool
    members: list[int]
    joined: list[int]
    left: list[int]
    reason: str
    code: str  #: members_changed, nodes_changed, asked, token_lost, corosync, started or other
    text: str
    ago_us: int


class NodeRow(TypedDict):
    """A node of the node list."""

    id: int
    name: str
    address: str
    votes: int
    member: bool
    state: str
    local: bool
    representative: bool


class Quorum(TypedDict):
    policy: str
    wait_for_all: bool
    auto_tie_breaker: bool
    why: str
    problem: ProblemRow | None  #: unless the view is primary by its votes
    mark: str | None
    lineage: str | None


class Refusal(TypedDict):
    node: int | None
    why: str
    problem: NotRequired[ProblemRow]
    source: NotRequired[str]  #: only the transport knows it


class SickNode(TypedDict):
    """A node that the primary ring keeps out, because it is on probation or does not answer all members in time.

    The symptoms:

    * ``silent``: it stopped answering.
    * ``slow``: it answers too late, because it pauses or its network delays packets.
    * ``lossy``: it answers only some calls.
    * ``deaf``: it is heard but does not answer, because of a one-way cut or a port that drops large packets.
    * ``path``: it does not reach one of the members.
    * ``view_change``: view changes with it stall, usually because of its disk.
    * ``crashes``: its daemon crashed soon after it had joined.
    """

    node: int
    symptom: str
    failures: int  #: how often it has broken the ring recently
    probation_us: int  #: what remains; with 0 the node is admitted as soon as it answers all members in time


class RingStatus(TypedDict):
    state: str
    ring: str
    members: list[int]
    aru: int
    high: int
    delivered: int
    queue: int
    held: bool
    gather: dict[str, list[int]]
    backoff: dict[str, int]
    broken_paths: list[dict[str, int]]
    sick_nodes: NotRequired[list[SickNode]]
    last_change: dict[str, Any]
    refused: list[Refusal]
    aru_held_by: dict[str, int]
    time_since_token_last_received_us: int | None
    mtt_rx_token_us: int | None
    counters: dict[str, int]  #: only those that have counted something


# -- the network


class LinkHealth(TypedDict):
    link: int
    state: str
    used: bool
    rtt_us: int | None
    loss: float  #: percent
    pings: int
    downs: int
    path: NotRequired[str]  #: only with ``zmq``: small frames take the "direct" path, or "tcp"


class Link(LinkHealth):
    node: int
    name: str
    address: str


class LinkStatus(TypedDict):
    links: list[Link]
    refused: list[Refusal]
    warnings: Sequence[str]
    lost_addresses: list[str]  #: this node listens there, but its host no longer has them
    other_key_calls: NotRequired[bool]


class NodeKeys(TypedDict):
    """The fingerprints of a node's cluster keys."""

    node: int
    name: str
    key: str | None
    next_key: str | None
    previous_key: str | None


class KeyStatus(TypedDict):
    key: str | None
    keys: list[NodeKeys]


class Corosync(TypedDict):
    connected: bool
    quorate: bool
    ring: Any
    nodes: list[int]
    group: list[int]
    silence_us: int | None
    problem: str | None
    timers: str | None


class TransportStatus(TypedDict):
    name: str
    links: list[Link]
    refused: NotRequired[list[Refusal]]
    warnings: NotRequired[Sequence[str]]
    lost_addresses: NotRequired[list[str]]
    other_key_calls: NotRequired[bool]  #: during a key change, a caller has just tried a key that did not fit
    key: NotRequired[str | None]
    keys: NotRequired[list[NodeKeys]]
    packet_bytes: NotRequired[int]
    corosync: NotRequired[Corosync]


class Counters(TypedDict):
    """Of the event loop and its transport. Each transport has some more."""

    turns: int
    persists: int
    requests: int
    sessions_opened: int
    sessions: int
    bytes_sent: int
    bytes_received: int
    auth_failures: NotRequired[int]


class ClientPort(TypedDict):
    """The port for remote clients."""

    listen: str
    keys: int
    fingerprint: str
    keys_error: str | None
    off: str
    sessions: dict[str, int]
    ending: int
    strangers: int
    refused: int
    last_refusal: dict[str, Any] | None


#: Who answers at another node's join port.
Sighting = Literal[
    "same",  # a node of this cluster
    "primary",  # such a node, which is in a primary view without this one
    "other_node",  # a different node of this cluster, or this one itself
    "ahead",  # it has a later cluster key
    "behind",  # it has missed a change of the cluster key
    "removed",  # its node list is later, and lacks this node
    "replaced",  # its node list is later, and has another machine in this node's place
    "foreign",  # a node of another cluster
    "other_key",  # it has another key, and does not say of which cluster it is
    "waiting",  # a host without a node, which is waiting to join through its seeds
    "no_tls",  # something answers, but the TLS handshake fails
    "stalled",  # the host accepts the connection, but no process serves it
    "closed",  # the host refuses the connection
    "silent",  # nothing answers
]


class JoinPortRow(TypedDict):
    node: int
    seen: Sighting


ConflictKind = Literal["other_cluster", "other_list"]


class ConflictRow(TypedDict):
    """A node that can grant the same locks. It is a seed of this host, or has this host as a seed."""

    address: str
    kind: ConflictKind


class AutopilotStatus(TypedDict):
    admits: bool  #: there is a join secret that is not revoked
    expect: int
    remove_after_ms: int  #: 0: never
    voters: NotRequired[int]  #: 0: every joiner votes
    standbys: NotRequired[list[int]]  #: nodes that have no vote because enough others have one
    awaits_votes: NotRequired[bool]  #: since its start, this daemon has been waiting for votes, so it is not ready


class KeyStoreStatus(TypedDict):
    """Of a managed node."""

    serial: int  #: of the key store that this node has; 0: none yet
    present: bool  #: the view is primary, and names that one
    changing_key: bool
    votes_due: list[int]  #: nodes that have joined and wait for their votes
    votes_settled: bool  #: no vote is about to change
    trouble: str
    problem: NotRequired[ProblemRow | None]  #: the same, with its code
    join_ports: NotRequired[list[JoinPortRow]]
    conflicts: NotRequired[list[ConflictRow]]  #: only if there are any
    autopilot: NotRequired[AutopilotStatus]  #: only if it is enabled


# -- what nodes say of their hosts


class Pauses(TypedDict):
    count: int
    last_us: int
    last_ago_us: int | None
    longest_us: int


class Disk(TypedDict):
    state: str
    free_bytes: int | None
    slow_writes: int
    slow_us: int
    slow_ago_us: int | None


class Descriptors(TypedDict):
    open: int
    limit: int
    short: bool


class PathLoss(TypedDict):
    """Of the last ten seconds."""

    source: int
    target: int
    percent: float


class Dropped(TypedDict):
    """A node that has left a primary view without a goodbye, in the last five minutes."""

    id: int
    ago_us: int
    why: str


class SetAsideFile(TypedDict):
    """A file of a store that a node no longer uses. It may have writes that no other copy has."""

    file: str  #: its name in the node's state directory
    bytes: int
    stays: bool  #: false while the node may be about to delete it


class SaidFacts(TypedDict):
    """What a node has said of itself ``age_us`` ago."""

    age_us: int
    version: str
    incarnation: int
    view: str | None
    primary: bool
    key_list: NotRequired[str]
    start_fails: NotRequired[bool]  #: its configuration, or a key file, cannot be used any more
    not_applied: NotRequired[list[list[str]]]  #: keys that were changed in its file, and what applies them
    drains: NotRequired[bool]
    no_inodes: NotRequired[bool]  #: that is why the disk of its state directory is full
    unwritable: NotRequired[bool]  #: its state directory is read-only, or the daemon's user may not write there
    runtime_full: NotRequired[bool]  #: there is no room for the lease pages of new sessions
    set_aside: NotRequired[list[SetAsideFile]]
    dropped: NotRequired[list[Dropped]]
    sick_nodes: NotRequired[list[SickNode]]
    loss: NotRequired[list[PathLoss]]
    small_only: NotRequired[list[list[int]]]  #: node, link: its large packets do not arrive there
    uptime_us: int
    members: list[int]
    hears: list[int]
    links_down: list[list[int]]  #: node, link
    clock_offset_us: int
    pauses: Pauses
    disk: Disk
    descriptors: Descriptors
    ended: str | None


class _Heard(TypedDict):
    id: int
    name: str
    via: int | None
    heard_ago_us: int | None
    heard_by: list[int]


class NodeFacts(_Heard, SaidFacts):
    local: bool
    fresh: bool


class NoFacts(_Heard):
    """A node that has said nothing. The keys of ``SaidFacts`` are there, with ``None``."""

    local: Literal[False]
    fresh: Literal[False]


class Absent(TypedDict):
    id: int
    name: str
    left_ago_us: int | None
    cause: str
    text: str


# -- services


class FileSetting(TypedDict):
    """A setting of a node's file that is not in force."""

    id: int
    key: str
    file: Any
    in_force: Any


class ManualMembership(TypedDict):
    """Of ``vsync view``, which has more."""

    not_named: list[str]


class NodeListStatus(TypedDict):
    version: int
    digest: str
    under_way: int
    outside: bool
    replaced: NotRequired[bool]  #: it is outside because another machine has its id
    differs: list[str]
    remedy: str
    problem: NotRequired[ProblemRow | None]  #: the same, with its code
    removed_ids: NotRequired[list[int]]
    settings: list[FileSetting]
    manual: NotRequired[ManualMembership]


class ServiceFinding(TypedDict):
    """What a service wants ``vsync check`` to report."""

    level: str
    cause: str
    check: NotRequired[str]
    code: NotRequired[str]
    remedy: NotRequired[str]
    command: NotRequired[str]  #: if the remedy is a command for this node


class Draining(TypedDict):
    since_us: int
    by: str


#: Why a node defers grants.
WaitReason = TypedDict("WaitReason", {
    "for": str, "node": int | None, "nodes": list[int], "space": str | None, "since_us": int | None,
    "until_us": int | None, "text": str, "remedy": str,
})  # fmt: skip


class LockSummary(TypedDict):
    """What ``vsync status`` and the health probes read of the lock service. They must not wait for ``import dlm``.

    ``dlm.types.status.LockStatus`` has the other keys.
    """

    state: str
    notice: str
    findings: list[ServiceFinding]
    waiting: list[WaitReason]
    draining: Draining | None
    keep_ms: int  #: 0: no lock is kept from now on
    lease_left_ms: int


class Services(TypedDict, total=False):
    """By name. Other packages may add theirs."""

    group: dict[str, Any]
    nodes: NodeListStatus
    states: StatesStatus
    dlm: LockSummary


# -- all of it


class HostStatus(TypedDict, total=False):
    """What the event loop adds. A node in the simulator has none of it."""

    transport: TransportStatus
    io: Counters
    remote: ClientPort
    key_store: KeyStoreStatus
    facts: list[NodeFacts | NoFacts]
    absent: list[Absent]
    state_dir: str | None
    pid: int
    declared: Declared | None  #: ``None``: the host has no seeds


class Status(HostStatus):
    node: MemberRow
    cluster: str
    view: ViewRow | None
    since_us: int | None
    votes: int
    expected_votes: int
    quorum: Quorum
    nodes: list[NodeRow]
    history: list[PastView]
    ring: RingStatus
    services: Services
    stores: NotRequired[dict[str, StoreStatus]]  #: By name.
    bad_messages: int
    more_groups: NotRequired[bool]


def lock_summary(status: Status) -> LockSummary | None:
    """Return the lock service's part of a status, if the node runs that service."""
    return status["services"].get("dlm")


# -- declared --------------------------------------------------------------------------------------------------
# What a host with seeds would give a new cluster, and how that differs from the cluster that it is in.

WAITED_FOR = ("timing.lease_ms", "timing.keep_ms")  #: a new cluster waits for their sum before its first grant


class Declared(TypedDict):
    """Settings have the keys of ``vsync config show``."""

    autopilot: dict[str, int]  #: the options that were specified, with the keys of ``AutopilotStatus``
    settings: dict[str, Any]  #: those that the configuration file names
    wait_ms: float  #: of a cluster that this host founds, with the defaults for what the file omits
    in_force: dict[str, Any]  #: all settings of the present cluster; empty until it has agreed on them
    secret_differs: NotRequired[bool]  #: the cluster admits hosts by a different join secret than this host's


def differences(declared: Declared, autopilot: Mapping[str, Any]) -> dict[str, tuple[Any, Any]]:
    """Return the declared value and the one in force, by key. ``autopilot`` is the cluster's, or empty."""
    wanted, in_force = declared["autopilot"] | declared["settings"], {**autopilot, **declared["in_force"]}
    return {key: (value, in_force[key]) for key, value in wanted.items() if in_force.get(key, value) != value}


def excess_ms(declared: Declared) -> float:
    """Return for how long locks of the present cluster could outlast the wait of one that this host founds."""
    if not (declared["autopilot"].get("expect") and declared["in_force"]):
        return 0
    locks_last: float = sum(declared["in_force"][key] for key in WAITED_FOR)
    return max(locks_last - declared["wait_ms"], 0)


# -- stores ----------------------------------------------------------------------------------------------------
# The status of a store (``vsync.store``).

STALLED_US = 2_000_000  #: An older write shows that the disk is slow or hangs.


class StoreStatus(TypedDict):
    """What one node knows about the copies of a store."""

    rows: int
    has_disk: bool  #: False without a state directory.
    has_copy: bool  #: False on a new or lost disk, until it has got the rows of the others.
    writing_us: int  #: The age of this node's unfinished write, or 0.
    problem: str  #: Why that write has failed, or else why the disk should get no more data.
    waited_us: int  #: The age of the oldest change that no quorum has stored, or 0.
    lagging: list[int]  #: The members that have not stored it.
    former_release: list[int]  #: Always empty. The commands of 0.7.0 read it.
    without_disks: list[int]  #: The members without a state directory, if they have half of the votes or more.
    waits_for_copies: bool  #: The state is lost, and the members have too few copies to continue.
