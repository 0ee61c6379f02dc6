"""Chooses a cheap key exchange for a client, among those that the system's OpenSSL configuration allows.

Some systems prefer P-384, which costs a node several times as much as P-256. That matters when hundreds of clients
reconnect. P-256 is as strong as the Ed25519 keys that authenticate both ends.

Python can neither list the groups of a context nor reorder them. It can only replace them with a single one, even
with one that the configuration forbids. So this module first reads the allowed groups from a ClientHello, and falls
back to all of them for a node that refuses P-256.
"""

from __future__ import annotations

import contextlib
import ssl
import struct
from collections.abc import Callable, Hashable, Sequence

# The numbers of groups are from RFC 8446, section 4.2.7.
P256, X25519 = 23, 29
FIRST_POST_QUANTUM = 0x200  #: Lower numbers are elliptic curves and finite fields.
_SUPPORTED_GROUPS = 10  # the type of the extension
_SESSION_ID_AT = 43  # after the headers of the record and the message, the version and the random bytes
_NO_COMMON_GROUP = "ALERT_HANDSHAKE_FAILURE", "ALERT_INSUFFICIENT_SECURITY"


class ClientContexts:
    """The TLS contexts of one client key. ``make`` returns a new one with the system's settings."""

    def __init__(self, make: Callable[[], ssl.SSLContext]) -> None:
        self._make = make
        self._preferred = make()
        self._is_restricted = _should_use_p256(offered_groups(self._preferred))
        if self._is_restricted:
            self._preferred.set_ecdh_curve("prime256v1")
        self._unrestricted: ssl.SSLContext | None = None
        self._refusing: set[Hashable] = set()

    def for_node(self, address: Hashable) -> ssl.SSLContext:
        """Return the context for a connection to this address."""
        if address not in self._refusing:
            return self._preferred
        self._unrestricted = self._unrestricted or self._make()
        return self._unrestricted

    def fall_back(self, address: Hashable, used: ssl.SSLContext, error: ssl.SSLError) -> bool:
        """A handshake has failed. Return True if ``for_node`` now has a context that may succeed."""
        has_no_common_group = (getattr(error, "reason", None) or "").endswith(_NO_COMMON_GROUP)
        if not (self._is_restricted and used is self._preferred and has_no_common_group):
            return False
        self._refusing.add(address)
        return True


def _should_use_p256(allowed: Sequence[int]) -> bool:
    """A post-quantum group is never given up, because it protects against more than any curve does."""
    return P256 in allowed and allowed[0] not in (P256, X25519) and max(allowed) < FIRST_POST_QUANTUM


def offered_groups(context: ssl.SSLContext) -> tuple[int, ...]:
    """Return the groups that a client's context offers, the preferred one first; none if that is unknown."""
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLError):
        context.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    hello, at = sent.read(), _SESSION_ID_AT
    for length_bytes in (1, 2, 1):  # the session id, the cipher suites and the compression methods
        at += length_bytes + int.from_bytes(hello[at : at + length_bytes])
    at += 2  # the length of all extensions
    with contextlib.suppress(struct.error):
        while True:
            kind, length = struct.unpack_from("!HH", hello, at)
            if kind == _SUPPORTED_GROUPS:
                return struct.unpack_from(f"!{length // 2}H", hello, at + 4)[1:]  # the list begins with its length
            at += 4 + length
    return ()
