"""Frames that form a ring: JOIN, MERGE_DETECT, NODE_LIST, PATHS and the commit token.

They travel between nodes that have no common ring yet, or are about to leave theirs. JOIN and MERGE_DETECT
introduce their sender, as any node may have sent them. ``frames`` says how frames are built and checked.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, NamedTuple

from vsync.errors import FrameError
from vsync.types.node_list import MAX_NODE
from vsync.types.views import NO_RING, Member, RingId
from vsync.wire.frames import HEADER_SIZE, MAGIC, MAX_RING_SEQ, MAX_U64, FrameType, bad, pack, read_ring, unpack

MAX_MEMBERS = 1024
MAX_WHY = 200  #: characters
_NODE_INFO = [str, str, int, int, list, int, list, int, bytes]  #: types of its fields, as they are sent


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """How a node introduces itself: enough to refuse it with a reason."""

    cluster: str
    address: str
    wire_min: int
    wire_max: int
    rules: tuple[tuple[str, int], ...]  #: name of each service, and version of its rules
    cluster_id: int = 0  #: the cluster whose primary views the node has been in; 0: it has been in none
    last_primary: RingId = NO_RING  #: the last primary view that it was in
    node_list: int = 0  #: version of its node list
    digest: bytes = b""  #: tells that list from others of the same version


Row = tuple[int, frozenset[Member]]
"""The members that a node has received from lately, and a number that grows with each newer row."""


@dataclass(frozen=True, slots=True)
class Join:
    """A node looks for the members of the next ring. ``leaving``: it says goodbye instead.

    ``proc`` and ``failed`` are Totem's sets: the members that the sender knows of, and those among them that it
    holds for failed. ``ring_seq`` is the sequence number of the last ring that it committed to. ``connectivity``
    passes on which node receives from which, so that all nodes choose the same group when not every node receives
    from every other. ``why`` tells people why the sender left its ring.
    """

    info: NodeInfo
    ring_seq: int
    proc: frozenset[Member]
    failed: frozenset[Member]
    leaving: bool
    connectivity: Mapping[Member, Row] = field(default_factory=dict)
    why: str = ""


@dataclass(frozen=True, slots=True)
class MergeDetect:
    """A ring exists: its representative sends this to the nodes of the cluster that are not in it."""

    info: NodeInfo
    ring: RingId


@dataclass(frozen=True, slots=True)
class NodeListFrame:
    """The newest node list, packed, and the primary view that it goes with.

    The receiver sends to its nodes from now on. It does not count votes by it.
    """

    cluster_id: int
    last_primary: RingId
    node_list: bytes


@dataclass(frozen=True, slots=True)
class PathsFrame:
    """Whom the sender hears, and what other nodes have lately said of themselves."""

    info: NodeInfo
    rows: Mapping[Member, Row]


class RecoveredView(NamedTuple):
    """A pending view whose recovery the sender completed, and what its commit entry says if the view is confirmed.

    ``membership.interrupted`` explains both words.
    """

    ring: RingId
    old_ring: RingId
    aru: int
    high: int
    stable: int
    payload: bytes
    must_deliver_from: tuple[Member, ...] = ()


@dataclass(frozen=True, slots=True)
class CommitEntry:
    """What a member writes about itself into the commit token.

    ``payload`` comes from the layers above the ring. ``stable``: every member of the old ring is known to have all
    packets up to here. ``must_deliver_from``: members of the old ring whose messages this member must deliver when
    it leaves that ring, because another member may have delivered them already. ``recovered`` lists pending views,
    the newest first, whose recovery this member completed, ``not_recovered`` those whose recovery it did not
    complete.
    """

    old_ring: RingId
    aru: int
    high: int
    payload: bytes
    must_deliver_from: tuple[Member, ...] = ()
    stable: int = 0
    recovered: tuple[RecoveredView, ...] = ()
    not_recovered: tuple[RingId, ...] = ()
    confirmed: RingId = NO_RING  #: not sent: the recovered view that turned out to be confirmed


@dataclass(slots=True)
class Commit:
    """The commit token. Its first lap collects the entries; its second lap shows them to every member."""

    ring: RingId
    hop: int
    members: tuple[Member, ...]
    entries: list[CommitEntry | None]
    node_lists: list[bytes] = field(default_factory=list)  #: those that the entries name, packed, each once


def encode_join(header: bytes, join: Join) -> bytes:
    """A JOIN frame."""
    reach = _pack_rows(join.connectivity)
    sets = (_pack_set(join.proc), _pack_set(join.failed))
    return header + pack(
        (node_info_fields(join.info), join.ring_seq, *sets, join.leaving, reach, join.why[:MAX_WHY])
    )


def decode_join(frame: bytes) -> Join:
    """Return what a JOIN frame says."""
    match unpack(frame[HEADER_SIZE:]):
        case [list(info), int(ring_seq), bytes(proc), bytes(failed), bool(leaving), list(reach), str(why)]:
            if not 0 <= ring_seq < MAX_RING_SEQ:
                bad(f"ring sequence {ring_seq} does not fit 31 bits")
            sets = _unpack_set(proc), _unpack_set(failed)
            return Join(read_node_info(info), ring_seq, *sets, leaving, _reach(reach), why[:MAX_WHY])
    bad("malformed JOIN")


def encode_merge_detect(header: bytes, probe: MergeDetect) -> bytes:
    """A MERGE_DETECT frame."""
    return header + pack((node_info_fields(probe.info), probe.ring))


def decode_merge_detect(frame: bytes) -> MergeDetect:
    """Return what a MERGE_DETECT frame says."""
    match unpack(frame[HEADER_SIZE:]):
        case [list(info), list(ring)]:
            return MergeDetect(read_node_info(info), read_ring(ring))
    bad("malformed MERGE_DETECT")


def claimed_address(frame: bytes) -> str | None:
    """Return the address with which a JOIN or a MERGE_DETECT introduces its sender; ``None`` for other bytes."""
    kind = frame[3] if frame[:2] == MAGIC and len(frame) > HEADER_SIZE else None
    with contextlib.suppress(FrameError):
        if kind == FrameType.JOIN:
            return decode_join(frame).info.address
        if kind == FrameType.MERGE_DETECT:
            return decode_merge_detect(frame).info.address
    return None


def encode_node_list(header: bytes, news: NodeListFrame) -> bytes:
    """A NODE_LIST frame."""
    return header + pack((news.cluster_id, news.last_primary, news.node_list))


def decode_node_list(frame: bytes) -> NodeListFrame:
    """Return what a NODE_LIST frame says."""
    match unpack(frame[HEADER_SIZE:]):
        case [int(cluster_id), list(last_primary), bytes(node_list)] if 0 < cluster_id <= MAX_U64:
            return NodeListFrame(int(cluster_id), read_ring(last_primary), node_list)
    bad("malformed NODE_LIST")


def encode_paths(header: bytes, paths: PathsFrame) -> bytes:
    """A PATHS frame."""
    return header + pack((node_info_fields(paths.info), _pack_rows(paths.rows)))


def decode_paths(frame: bytes) -> PathsFrame:
    """Return what a PATHS frame says."""
    match unpack(frame[HEADER_SIZE:]):
        case [list(info), list(rows)]:
            return PathsFrame(read_node_info(info), _reach(rows))
    bad("malformed PATHS")


def encode_commit(header: bytes, commit: Commit) -> bytes:
    """A COMMIT frame."""
    entries = [
        e and (e.old_ring, e.aru, e.high, e.payload, e.must_deliver_from, e.stable, e.recovered, e.not_recovered)
        for e in commit.entries
    ]
    return header + pack((commit.ring, commit.hop, commit.members, entries, commit.node_lists))


def decode_commit(frame: bytes) -> Commit:
    """Return the commit token in a frame."""
    match unpack(frame[HEADER_SIZE:]):
        case [list(ring), int(hop), list(members), list(entries), list(node_lists)]:
            nodes = _members(members)
            ids = [m.node for m in nodes]
            fits = ids == sorted(set(ids)) and len(entries) == len(nodes) and 1 <= hop <= 2 * len(nodes)
            if fits and len(node_lists) <= MAX_MEMBERS and all(type(packed) is bytes for packed in node_lists):
                found = [None if entry is None else _commit_entry(entry) for entry in entries]
                return Commit(read_ring(ring), hop, nodes, found, node_lists)
    bad("malformed commit token")


def _commit_entry(raw: Any) -> CommitEntry:
    match raw:
        case [list(old), int(aru), int(high), bytes(payload), list(senders), int(stable), list(done), list(broken)]:
            if 0 <= stable <= aru <= high and len(done) + len(broken) <= MAX_MEMBERS:
                pending = tuple(map(_recovered_view, done)), tuple(map(read_ring, broken))
                return CommitEntry(read_ring(old), aru, high, payload, _members(senders), stable, *pending)
    bad("malformed commit token entry")


def _recovered_view(raw: Any) -> RecoveredView:
    match raw:
        case [list(ring), list(old), int(aru), int(high), int(stable), bytes(payload), list(senders)]:
            if 0 <= stable <= aru <= high:
                return RecoveredView(read_ring(ring), read_ring(old), aru, high, stable, payload, _members(senders))
    bad("malformed recovered view")


def _pack_rows(rows: Mapping[Member, Row]) -> list[tuple[Any, ...]]:
    return [(*member, tick, _pack_set(heard)) for member, (tick, heard) in sorted(rows.items())]


def _reach(raw: list[Any]) -> dict[Member, Row]:
    rows: dict[Member, Row] = {}
    for row in raw[:MAX_MEMBERS]:
        match row:
            case [node, incarnation, int(tick), bytes(heard)] if tick >= 0:
                rows[_member([node, incarnation])] = (tick, _unpack_set(heard))
            case _:
                bad("malformed reachability row")
    return rows


@lru_cache(maxsize=256)
def _pack_set(members: frozenset[Member]) -> bytes:
    """Pack a set of members. Most of the n + 2 sets in a JOIN are equal, so each is packed once."""
    return pack(sorted(members))


@lru_cache(maxsize=256)
def _unpack_set(packed: bytes) -> frozenset[Member]:
    raw = unpack(packed)
    if type(raw) is not list:
        bad("malformed set of members")
    return frozenset(_members(raw))


def node_info_fields(info: NodeInfo) -> tuple[Any, ...]:
    """Return an introduction as it is sent."""
    known = info.cluster_id, info.last_primary, info.node_list, info.digest
    return (info.cluster, info.address, info.wire_min, info.wire_max, info.rules, *known)


def read_node_info(raw: list[Any]) -> NodeInfo:
    """Reverse ``node_info_fields``."""
    if [*map(type, raw)] == _NODE_INFO:
        cluster, address, low, high, rules, cluster_id, last_primary, version, digest = raw
        fits = 0 <= cluster_id <= MAX_U64 and version >= 0
        if fits and all(type(rule) is list and [*map(type, rule)] == [str, int] for rule in rules):
            known = cluster_id, read_ring(last_primary), version, digest
            return NodeInfo(cluster, address, low, high, tuple(map(tuple, rules)), *known)
    bad("malformed introduction")


def _members(raw: list[Any]) -> tuple[Member, ...]:
    if len(raw) > MAX_MEMBERS:
        bad("too many members")
    return tuple(map(_member, raw))


def _member(raw: Any) -> Member:
    match raw:
        case [node, incarnation] if type(node) is type(incarnation) is int:  # ``int()`` would match ``True``
            if 0 < node <= MAX_NODE and 0 < incarnation <= MAX_U64:
                return Member(node, incarnation)
    bad("malformed member")
