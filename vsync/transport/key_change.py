"""The keys of a node while the cluster key is changed, and what nodes tell each other about them.

Two nodes hear each other if each accepts the key that the other one uses. So a change has three steps, and a node
may be one step ahead of the others: accept the next key; use it; drop the previous one.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass

from vsync.transport.cluster_key import ClusterKey

# Magic, cluster tag, sender, three fingerprints. A release that does not know it drops it for its size.
_NOTICE = struct.Struct("!3sQI4s4s4s")
_MAGIC = b"VLk"
_NONE = bytes(4)


@dataclass(frozen=True, slots=True)
class Fingerprints:
    """The keys of a node as people and other nodes see them. The fields are those of ``[cluster]``."""

    key: str | None = None
    next_key: str | None = None
    previous_key: str | None = None

    @property
    def accepted(self) -> set[str]:
        return {each for each in (self.key, self.next_key, self.previous_key) if each}


@dataclass(frozen=True, slots=True)
class Keys:
    """The key that a node uses, and the one that it accepts besides."""

    key: ClusterKey | None = None
    next_key: ClusterKey | None = None
    previous_key: ClusterKey | None = None

    @property
    def accepted(self) -> tuple[ClusterKey, ...]:
        """The one in use comes first."""
        return tuple(each for each in (self.key, self.next_key, self.previous_key) if each)

    @property
    def fingerprints(self) -> Fingerprints:
        keys = self.key, self.next_key, self.previous_key
        return Fingerprints(*(each.fingerprint if each else None for each in keys))


def obstacle(before: Fingerprints, after: Fingerprints, peer: Fingerprints | None) -> str:
    """Return why this node may lose a peer by that change, or nothing. ``None``: the peer's keys are unknown."""
    if after.key == before.key and before.accepted <= after.accepted:
        return ""
    if peer is None:
        return "has not reported which keys it has: try again in a few seconds, or upgrade it"
    if after.key not in peer.accepted:
        return f"does not accept key {after.key}: set it as next_key on that node first"
    if peer.key not in after.accepted:
        return f"still uses key {peer.key}: keep it as previous_key until no node uses it"
    return ""


def encode_notice(tag: int, node: int, keys: Fingerprints) -> bytes:
    """Return the frame by which ``node`` says which keys it has."""
    three = keys.key, keys.next_key, keys.previous_key
    return _NOTICE.pack(_MAGIC, tag, node, *(bytes.fromhex(each) if each else _NONE for each in three))


def decode_notice(tag: int, frame: bytes) -> tuple[int, Fingerprints] | None:
    """Return sender and keys; ``None`` for any other frame, and for one of another cluster."""
    if len(frame) != _NOTICE.size:
        return None
    magic, theirs, node, *three = _NOTICE.unpack(frame)
    if (magic, theirs) != (_MAGIC, tag):
        return None
    return node, Fingerprints(*(None if each == _NONE else each.hex() for each in three))
