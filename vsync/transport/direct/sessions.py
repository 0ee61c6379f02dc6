"""The sessions in which this node receives datagrams: one for each peer that has asked for one.

The receiver chooses a random key and sends it over TCP, where CURVE protects it. This keeps two properties of the
``zmq`` transport that keys derived from the cluster key would lose: recorded traffic stays secret if the cluster
key is stolen later, and nothing that was recorded before the receiver started can be replayed.

The datagrams are those of ``udp_encryption``. The number of the session takes the place of the incarnation.
"""

from __future__ import annotations

import secrets
import struct
from dataclasses import dataclass

from vsync.transport.cluster_key import KEY_BYTES, ClusterKey
from vsync.transport.direct.messages import Offer
from vsync.transport.udp_encryption import PROCESS_AT, Decryptor, Encryptor, new_salt

OFFER_US = 50_000  #: at least, between two offers to a peer, because anyone can send a knock
_SESSION = struct.Struct("!IQ")  # sender, number of the session
SENDER_AT = slice(PROCESS_AT.start, PROCESS_AT.start + 4)
SESSION_AT = slice(PROCESS_AT.start, PROCESS_AT.start + _SESSION.size)


@dataclass(slots=True)
class _Session:
    offer: Offer
    offer_again_at: int = 0
    is_outdated: bool = False  #: the peer may have restarted


class Sessions:
    """The sessions of node ``me``. Without a cluster key, datagrams are not encrypted."""

    def __init__(self, me: int, is_encrypted: bool) -> None:
        self.decryptors: dict[bytes, Decryptor] = {}  #: by the bytes at ``SESSION_AT`` of a datagram
        self._me, self._is_encrypted = me, is_encrypted
        self._by_node: dict[int, _Session] = {}

    def offer(self, node: int, now: int) -> Offer | None:
        """Return the offer for a peer that has no valid session, or ``None`` if it has just been sent one.

        The same session is offered again, so a forged knock cannot end the session that the peer is using.
        """
        session = self._by_node.get(node)
        if session is None or session.is_outdated:
            self.close(node)
            offer = Offer(self._me, secrets.randbits(64), secrets.token_bytes(KEY_BYTES))
            session = self._by_node[node] = _Session(offer)
            decryptor = Decryptor(self._key(offer), self._me, frozenset({node}))
            self.decryptors[_SESSION.pack(node, offer.session)] = decryptor
        if now < session.offer_again_at:
            return None
        session.offer_again_at = now + OFFER_US
        return session.offer

    def accept(self, offer: Offer) -> Encryptor:
        """Return the encryptor for a peer's offer. Its salt is new, so no nonce repeats if an offer does."""
        return Encryptor(self._key(offer), self._me, offer.session, new_salt(), offer.sender)

    def outdate(self, node: int) -> None:
        """Give the peer a new session when it asks next. Datagrams that are in flight are still accepted."""
        if node in self._by_node:
            self._by_node[node].is_outdated = True

    def close(self, node: int) -> None:
        """Refuse the datagrams of this peer's session from now on."""
        if (session := self._by_node.pop(node, None)) is not None:
            del self.decryptors[_SESSION.pack(node, session.offer.session)]

    def _key(self, offer: Offer) -> ClusterKey | None:
        return ClusterKey(offer.secret) if self._is_encrypted else None
