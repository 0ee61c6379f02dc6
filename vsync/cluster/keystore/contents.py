"""What a key store contains, and its bytes. The node list names a key store by the digest of these bytes."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

import msgpack

from vsync.cluster.keystore.autopilot import Autopilot, is_key
from vsync.helpers.shapes import COUNT, either, unpacked
from vsync.quorum.due_votes import Due, still_due
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.node_list import DIGEST_BYTES, NodeList

VERSION = 3  #: the newest; see ``KeyStore.version``
MAX_BYTES = 2 << 20


class Client(NamedTuple):
    """The public half of a client key, and the user whose rights it has."""

    name: str
    uid: int
    gid: int
    made: str  #: the date
    certificate: bytes  #: DER


class Invited(NamedTuple):
    """What the cluster knows of an invitation. Its secret is derived from the cluster key and ``number``."""

    number: bytes
    expires: int  #: seconds since 1970
    replaces: int = 0  #: a node
    votes: int = 1
    revoked: bool = False
    host: bytes = b""  #: the hash of the secret of the host that has used it
    node: int = 0  #: what that host has become
    added: int = 0  #: ``NodeList.added_in`` of that node; until then the version of the list that had ``replaces``


_KEYS = (is_key, either(is_key, None), either(is_key, None))
_CLIENT = (str, COUNT, COUNT, str, bytes)
_INVITED = (bytes, range(1 << 36), COUNT, COUNT, bool, bytes, COUNT, COUNT)
_FIELDS = (COUNT, bytes, _KEYS, str, [_CLIENT], [_INVITED], [(COUNT,) * 4])
_SHAPE = either(
    (range(1, 2), *_FIELDS),
    (range(2, 3), *_FIELDS, Autopilot.SHAPE),
    (range(3, 4), *_FIELDS, Autopilot.SHAPE_WITH_VOTERS),
)


@dataclass(frozen=True)
class KeyStore:
    """One state of the key store. Its ``repr`` shows no secret."""

    serial: int  #: grows with each change
    cluster: bytes  #: random; it tells this cluster from others of its name
    keys: Keys
    node_pem: str = field(repr=False)  #: the secret and the certificate by which remote clients know a node
    clients: tuple[Client, ...] = ()
    invitations: tuple[Invited, ...] = ()
    due: tuple[Due, ...] = ()  #: votes that nodes are still to get
    autopilot: Autopilot | None = None

    @property
    def version(self) -> int:
        """The oldest format that can hold it."""
        return 1 if self.autopilot is None else 3 if self.autopilot.voters else 2

    @cached_property
    def packed(self) -> bytes:
        """The bytes that are stored and sent. They show the secrets."""
        three = self.keys.key, self.keys.next_key, self.keys.previous_key
        keys = [key and key._secret for key in three]
        rows = self.clients, self.invitations, self.due
        version, more = self.version, [self.autopilot.row] if self.autopilot else []
        packed: bytes = msgpack.packb((version, self.serial, self.cluster, keys, self.node_pem, *rows, *more))
        return packed

    @cached_property
    def digest(self) -> bytes:
        """What the node list has. It reveals nothing, as the bytes contain random secrets."""
        return hashlib.sha256(self.packed).digest()[:DIGEST_BYTES]

    @property
    def changes_key(self) -> bool:
        """True while two cluster keys are accepted."""
        return len(self.keys.accepted) > 1

    def updated(self, node_list: NodeList) -> KeyStore:
        """Return it without the due votes that have lapsed, and with a note of the votes that operators have set.

        Autopilot leaves each node with one vote, a due change or a resignation, and lets no due change lapse.
        """
        due, autopilot = still_due(node_list, self.due), self.autopilot
        if autopilot is not None and autopilot.voters:
            lapsed = {row.node for row in self.due if row not in due and row.added == node_list.added_in(row.node)}
            explained = {row.node for row in due} | {row.who.node for row in autopilot.stopping if row.resigned}
            unusual = {node for node, votes in node_list.votes.items() if votes != 1} - explained
            manual = {*autopilot.manual, *lapsed, *unusual}.intersection(node_list.nodes)
            autopilot = replace(autopilot, manual=tuple(sorted(manual)))
        return replace(self, due=due, autopilot=autopilot)

    @classmethod
    def unpack(cls, packed: bytes) -> KeyStore:
        """Reverse ``packed``. Raises ``ValueError``, whose text quotes none of the bytes."""
        try:
            _, serial, cluster, three, pem, clients, invitations, due, *more = unpacked(packed, _SHAPE)
        except ValueError:
            raise ValueError("the key store is not in a format that this release can read") from None
        return cls(
            serial,
            cluster,
            Keys(*(each and ClusterKey(each) for each in three)),
            pem,
            tuple(Client(*row) for row in clients),
            tuple(Invited(*row) for row in invitations),
            tuple(Due(*row) for row in due),
            *map(Autopilot.of, more),
        )
