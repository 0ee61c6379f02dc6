"""Both ends of sealed datagrams."""

from __future__ import annotations

from vsync.transport.cluster_key import ClusterKey
from vsync.transport.udp_encryption import (
    Decryptor,
    Encryptor,
)

KEY, OTHER = ClusterKey(bytes(32)), ClusterKey(bytes(31) + b"\1")
LANE = b"\0"


def sealer(key: ClusterKey | None = KEY, life: int = 5, salt: int = 9, receiver: int = 2) -> Encryptor:
    return Encryptor(key, 1, life, salt, receiver)


def opener(key: ClusterKey | None = KEY, me: int = 2) -> Decryptor:
    return Decryptor(key, me, frozenset({1, 2, 3} - {me}))


def give(receiver: Decryptor, datagram: bytes) -> tuple[int, bytes] | None:
    return receiver.open(datagram)
