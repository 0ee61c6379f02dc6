"""The nodes of a cluster, with their addresses and votes.

A configuration file gives version 0. Version 1 is what the files of all nodes said when the cluster began; from
then on the list is stored and sent with each primary view, and ``vsync.quorum.node_changes`` makes the later
versions. The settings that the cluster has agreed on belong to it (``vsync.types.settings``), and so does the
digest of its key store (``vsync.cluster.keystore``).
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache

import msgpack

from vsync.helpers.shapes import parse_address
from vsync.types.manual_membership import Word
from vsync.types.settings import Settings

__all__ = [
    "ADOPTING", "DIGEST_BYTES", "MAX_BYTES", "MAX_LINKS", "MAX_NODE", "MAX_VOTES", "NAME", "Moves", "NodeList",
    "Peer", "differences", "own_addresses", "parse_address",
]  # fmt: skip

MAX_NODE = 2**32 - 1
MAX_VOTES = 1000
MAX_LINKS = 8  #: addresses of a node
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")  #: safe in paths, logs and tables
MAX_BYTES = 8 * 1024  #: of a packed list: several of them must fit into a state record
DIGEST_BYTES = 16  #: of a key store
ADOPTING = b"?"  #: in the place of that digest: the nodes open their join ports, and their files still count

Moves = Mapping[int, tuple[str, ...]]  #: new addresses by node id, one for each link


@dataclass(frozen=True, slots=True)
class Peer:
    """One configured node of a cluster."""

    node: int  #: The ID of the node, from 1 to ``2**32 - 1``.
    name: str  #: The human-readable name of the node.
    addresses: tuple[str, ...]  #: One ``host:port`` address for each network link.
    votes: int = 1  #: The number of votes that the node contributes to the quorum.


@dataclass(frozen=True, slots=True)
class NodeList:
    """One version of the cluster's nodes. Version 0 is that of a configuration file."""

    version: int
    peers: tuple[Peer, ...]  #: ascending by id
    added: tuple[int, ...]  #: the version in which each of them got its id, in the same order
    removed_ids: tuple[int, ...] = ()  #: ids that were removed, the last one at the end
    settings: Settings | None = None  #: what the cluster has agreed on; ``None``: it has not yet
    files: Settings | None = None  #: what all configuration files said when they were last alike
    #: Under policy ``manual``: which of the nodes are to be members. Flight recordings have digests of ``repr``.
    word: Word | None = field(default=None, repr=False)
    key_store: bytes = field(default=b"", repr=False)  #: its digest, or ``ADOPTING``; empty: files have the keys

    @classmethod
    def of_file(cls, peers: Iterable[Peer]) -> NodeList:
        """Return the list of a configuration file."""
        ordered = tuple(sorted(peers, key=lambda peer: peer.node))
        return cls(0, ordered, (0,) * len(ordered))

    @property
    def packed(self) -> bytes:
        """The bytes that are sent and stored. Equal lists give equal bytes."""
        return _pack(self)

    @property
    def is_managed(self) -> bool:
        """True if it names a key store."""
        return len(self.key_store) == DIGEST_BYTES

    @property
    def has_new_format(self) -> bool:
        """True if it has a keep time or a key store."""
        return bool(self.key_store) or any(each and each.timing.keep for each in (self.settings, self.files))

    @property
    def has_answer(self) -> bool:
        """True if it has the setting ``locks.answer``."""
        return any(each and each.is_stable for each in (self.settings, self.files))

    @property
    def digest(self) -> bytes:
        """Eight bytes that tell this list from every other."""
        return hashlib.blake2b(_pack(self), digest_size=8).digest()

    @property
    def nodes(self) -> tuple[int, ...]:
        """The ids, ascending."""
        return tuple(peer.node for peer in self.peers)

    @property
    def addresses(self) -> tuple[str, ...]:
        """All addresses of all nodes, in their order."""
        return tuple(address for peer in self.peers for address in peer.addresses)

    @property
    def votes(self) -> dict[int, int]:
        """Votes by id."""
        return {peer.node: peer.votes for peer in self.peers}

    @property
    def first_voter(self) -> int:
        """The lowest id that has a vote: it may break a tie. 0 if there is none."""
        return min((peer.node for peer in self.peers if peer.votes), default=0)

    def peer(self, node: int) -> Peer | None:
        """Return the node with this id, or ``None``."""
        return next((peer for peer in self.peers if peer.node == node), None)

    def added_in(self, node: int) -> int | None:
        """Return the version in which the node got its id. It tells a replaced node from the one before."""
        return next((added for peer, added in zip(self.peers, self.added, strict=True) if peer.node == node), None)

    def without(self, node: int) -> NodeList:
        """Return the same version without this node, and without a word, which might name it."""
        rows = [row for row in zip(self.peers, self.added, strict=True) if row[0].node != node]
        return replace(self, peers=tuple(row[0] for row in rows), added=tuple(row[1] for row in rows), word=None)

    def agreed(self) -> NodeList:
        """Return the list as the cluster's own, if it came from a file."""
        return self if self.version else replace(self, version=1)

    def moved(self, moves: Moves) -> NodeList:
        """Return the same version with other addresses. It keeps its nodes and its number of links."""
        peers = []
        for peer in self.peers:
            new = moves.get(peer.node, ())[: len(peer.addresses)]
            peers.append(replace(peer, addresses=(*new, *peer.addresses[len(new) :])))
        return replace(self, peers=tuple(peers))

    def under_policy(self, manual: bool) -> NodeList:
        """Return the list with a word if the policy is ``manual``, and else without. The first names all nodes."""
        if manual == (self.word is not None):
            return self
        return replace(self, word=Word(1, self.nodes) if manual else None)

    @classmethod
    def unpack(cls, packed: bytes) -> NodeList:
        """The inverse of ``packed``. Raises ``ValueError`` for anything else."""
        if not isinstance(packed, bytes):
            raise ValueError("a node list is unreadable: it does not consist of bytes")
        return cls._unpack(packed)

    @classmethod
    @lru_cache(maxsize=64)  # a view change reads the same few lists at every step
    def _unpack(cls, packed: bytes) -> NodeList:
        try:
            version, rows, removed_ids, *agreed = msgpack.unpackb(packed)
            peers = tuple(Peer(node, name, tuple(addresses), votes) for node, name, addresses, votes, _ in rows)
            key_store = agreed.pop()["key_store"] if agreed and type(agreed[-1]) is dict else b""
            word = Word.decode(agreed.pop()) if agreed and type(agreed[-1]) is bytes else None
            settings, files = [Settings.of_row(row) for row in agreed] + [None] * (2 - len(agreed))
            node_list = cls(
                version, peers, tuple(row[4] for row in rows), tuple(removed_ids), settings, files, word, key_store
            )
            numbers = (version, *removed_ids, *node_list.added, *(n for p in peers for n in (p.node, p.votes)))
            texts = [text for p in peers for text in (p.name, *p.addresses)]
            good = all(type(n) is int and n >= 0 for n in numbers) and all(type(t) is str for t in texts)
            good = good and all(0 < peer.node <= MAX_NODE and peer.addresses for peer in peers)
            good = good and type(key_store) is bytes and (node_list.is_managed or key_store in (b"", ADOPTING))
        except Exception as error:
            raise ValueError(f"a node list is unreadable: {error!r}") from error
        ids = [peer.node for peer in peers]
        if not good or not ids or ids != sorted(set(ids)) or len(packed) > MAX_BYTES or _pack(node_list) != packed:
            raise ValueError("a node list has an unknown form")
        return node_list


@lru_cache(maxsize=64)
def _pack(node_list: NodeList) -> bytes:
    peers = zip(node_list.peers, node_list.added, strict=True)
    rows = [(peer.node, peer.name, peer.addresses, peer.votes, added) for peer, added in peers]
    agreed = [settings.row for settings in (node_list.settings, node_list.files) if settings is not None]
    word = [node_list.word.encode()] if node_list.word is not None else []
    keys = [{"key_store": node_list.key_store}] if node_list.key_store else []
    packed: bytes = msgpack.packb((node_list.version, rows, node_list.removed_ids, *agreed, *word, *keys))
    return packed


def differences(mine: NodeList, other: NodeList) -> list[str]:
    """Return what ``mine`` says otherwise than ``other``, in words, a few for each node."""
    said = []
    for node in sorted({*mine.nodes, *other.nodes}):
        a, b = mine.peer(node), other.peer(node)
        if a is None or b is None:
            named = a or b
            assert named is not None
            said.append(f"{'lacks' if a is None else 'has'} node {node} ({named.name})")
            continue
        for what, one, two in (
            ("is named", a.name, b.name),
            ("is at", ", ".join(a.addresses), ", ".join(b.addresses)),
            ("has votes", str(a.votes), str(b.votes)),
        ):
            if one != two:
                said.append(f"node {node} {what} {one}, not {two}")
    return said


def own_addresses(file: tuple[str, ...], listed: tuple[str, ...]) -> tuple[str, ...]:
    """Return where a node is. The node list says how many links there are, and the file may move each of them."""
    if len(file) != len(listed) and set(file) <= set(listed):
        return listed
    return (*file[: len(listed)], *listed[len(file) :])
