"""The managed part of a backup (``vsync.backup``): what a managed cluster cannot make again.

It has no cluster key, no votes and no invitations. A restored cluster gets a new cluster key, so a node of the
old cluster cannot talk to it.

By itself it is a backup of format 1, and the daemon supplies it in that form. Format 2, which release 0.7.0 wrote,
appends the rows of the facts.
"""

from __future__ import annotations

import base64
import hashlib
import re
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgpack

from vsync.cluster.keystore.contents import Client
from vsync.helpers.shapes import COUNT, either, unpacked
from vsync.types.settings import Settings

VERSION = 2  #: see ``Backup.version``
_SUM_BYTES = 16
COMMENT = "# A backup for vsync restore. Keep it secret."
_BEGIN = re.compile(r"-----BEGIN VSYNC BACKUP ([0-9]{1,6})-----([^-]*)")
_CLIENT = (str, COUNT, COUNT, str, bytes)
_FIELDS = (range(1 << 36), str, str, COUNT, COUNT, bytes, [(str, [str])], str, [_CLIENT])
_SHAPE = either(_FIELDS, (*_FIELDS, [(str, bytes)]))


class FormerNode(NamedTuple):
    """Where a node was at the time of the backup."""

    name: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Backup:
    """The managed part, or a whole backup of format 1 or 2. Its ``repr`` shows no secret."""

    made: int  #: seconds since 1970
    cluster: str
    transport: str
    mtu: int
    ring_seq: int  #: the upper half of the newest fencing tokens
    settings: Settings
    nodes: tuple[FormerNode, ...]
    node_pem: str = field(repr=False)  #: the secret and the certificate by which remote clients recognise a node
    clients: tuple[Client, ...]
    stores: Mapping[str, dict[bytes, bytes]] = field(default_factory=dict, repr=False)  #: the rows, by store

    @property
    def version(self) -> int:
        """The oldest format that can hold it."""
        return VERSION if self.stores else 1

    def pack(self) -> bytes:
        """Return the bytes that the file has in base64. They contain the secret."""
        cluster = self.cluster, self.transport, self.mtu, self.ring_seq, self.settings.encode()
        stores = [(name, zlib.compress(msgpack.packb(rows))) for name, rows in self.stores.items()]
        more = [stores] if stores else []
        body: bytes = msgpack.packb((self.made, *cluster, self.nodes, self.node_pem, self.clients, *more))
        return body + _checksum(body)

    def text(self) -> str:
        """Return the file. It contains the secret."""
        lines, label = base64.encodebytes(self.pack()).decode(), f"VSYNC BACKUP {self.version}"
        return f"{COMMENT}\n-----BEGIN {label}-----\n{lines}-----END {label}-----\n"

    @classmethod
    def parse(cls, text: str) -> Backup:
        """Reverse ``text``. Raises ``ValueError`` with a cause and a remedy, which quote nothing of the text."""
        blocks = _BEGIN.findall(text)
        if not blocks:
            raise ValueError("it is not a backup; specify a file that vsync backup wrote")
        if len(blocks) > 1:
            raise ValueError("it contains several backups; keep only the newest one in the file")
        version, letters = blocks[0]
        if not 1 <= int(version) <= VERSION:
            raise ValueError(f"it has format {version}; install the release that wrote it, or a later one")
        try:
            return cls.unpack(base64.b64decode("".join(letters.split()), validate=True))
        except ValueError:
            raise ValueError("it is corrupt or incomplete; use an unaltered copy") from None

    @classmethod
    def unpack(cls, data: bytes) -> Backup:
        """Reverse ``pack``. Raises ``ValueError``."""
        body = data[:-_SUM_BYTES]
        if _checksum(body) != data[-_SUM_BYTES:]:
            raise ValueError("wrong checksum")
        made, cluster, transport, mtu, ring_seq, packed_settings, nodes, pem, clients, *more = unpacked(
            body, _SHAPE
        )
        settings = Settings.decode(packed_settings)
        if settings is None:
            raise ValueError("unreadable settings")
        nodes = tuple(FormerNode(*row) for row in nodes)
        clients = tuple(map(Client._make, clients))
        stores = {name: _rows(packed) for stores in more for name, packed in stores}
        return cls(made, cluster, transport, mtu, ring_seq, settings, nodes, pem, clients, stores)


def _rows(packed: bytes) -> dict[bytes, bytes]:
    try:
        rows: dict[bytes, bytes] = unpacked(zlib.decompress(packed), dict)
    except zlib.error as e:
        raise ValueError("unreadable rows") from e
    if not all(type(key) is type(value) is bytes and key for key, value in rows.items()):
        raise ValueError("unreadable rows")
    return rows


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_SUM_BYTES]
