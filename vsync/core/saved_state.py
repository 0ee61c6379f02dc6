"""The file in which a service's state outlasts a graceful stop. Pure.

A file consists of a magic string, a header, the service's content, and a hash of all three. The header binds the
file to one node of one cluster, and to the ring number in that node's state record. The node stores a higher number
before its next commit token leaves, so a file is outdated before any other node can hear of its content (M18).
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, unpacked
from vsync.ring.state_record import StateRecord
from vsync.types.views import ClusterConfig

VERSION = 1  #: of the stored format
_MAGIC = b"vsync-saved\n"
_START = struct.Struct(f">{len(_MAGIC)}sHI")  # magic, version, length of the header
_HASH_BYTES = 16


class UnusableFile(ValueError):
    """The message completes the sentence "The file ...", for the log and the status."""


@dataclass(slots=True)
class SaveState:
    """An output of the core, just before ``Stopped``: write these pieces as the file of a service.

    The pieces are made on demand, so they must be consumed before the core's next input. The node stops even if the
    file cannot be written.
    """

    service: str
    pieces: Iterator[bytes]


class Stamp(NamedTuple):
    """Whose file it is, and when it was written."""

    cluster: str
    cluster_id: int
    node: int
    ring_seq: int

    @classmethod
    def of(cls, config: ClusterConfig, record: StateRecord) -> Stamp:
        """Return the stamp of a node with this state record."""
        return cls(config.cluster, record.cluster_id, config.node, record.ring_seq)


def file_pieces(stamp: Stamp, content: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the bytes of a file with this content."""
    header, digest = msgpack.packb(tuple(stamp)), hashlib.blake2b(digest_size=_HASH_BYTES)
    for piece in chain([_START.pack(_MAGIC, VERSION, len(header)), header], content):
        digest.update(piece)
        yield piece
    yield digest.digest()


def stamp_and_content(file: bytes) -> tuple[Stamp, bytes]:
    """Reverse ``file_pieces``. Raises ``UnusableFile`` unless the file is intact."""
    body, digest = memoryview(file)[:-_HASH_BYTES], file[-_HASH_BYTES:]
    if len(body) < _START.size or hashlib.blake2b(body, digest_size=_HASH_BYTES).digest() != digest:
        raise UnusableFile("is corrupt or truncated")
    magic, version, length = _START.unpack_from(body)
    if (magic, version) != (_MAGIC, VERSION):
        raise UnusableFile(f"has format {version}, but this release reads format {VERSION}")
    end = _START.size + length
    try:
        stamp = Stamp(*unpacked(bytes(body[_START.size : end]), (str, COUNT, COUNT, COUNT)))
    except ValueError as error:
        raise UnusableFile("is corrupt or truncated") from error
    return stamp, bytes(body[end:])


def content_of(file: bytes, expected: Stamp) -> bytes:
    """Return the content of a file. Raises ``UnusableFile`` unless it is intact and has the expected stamp."""
    stamp, content = stamp_and_content(file)
    if (stamp.cluster, stamp.cluster_id) != (expected.cluster, expected.cluster_id):
        raise UnusableFile("belongs to another cluster")
    if stamp.node != expected.node:
        raise UnusableFile("belongs to another node")
    if stamp.ring_seq != expected.ring_seq:
        raise UnusableFile("is outdated: this node has run since it was written")
    return content
