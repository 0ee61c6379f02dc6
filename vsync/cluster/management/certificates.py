"""The certificate of the join port, and the secrets that are shown there. All are derived from the cluster key.

A caller knows the hash of the public key beforehand, its *pin*, and shows its own secret only to a node that has
proved that key in the handshake.

A *seeker* knows only the join secret. It asks for the server name ``SEEKER_NAME``, and is then shown a certificate
that is derived from the join secret instead.
"""

from __future__ import annotations

import hashlib
import ssl
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.invitation import SECRET_BYTES
from vsync.ipc.remote.key_changes import self_signed
from vsync.ipc.remote.tls import load_own, new_context
from vsync.transport.cluster_key import ClusterKey, Keys

if TYPE_CHECKING:  # cryptography 38, which Debian 12 has, lacks this name
    from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes


SEEKER_NAME = "seeds.vsync.invalid"
_SEEKER_SUBJECT = "vsync seed"


class Roster(NamedTuple):
    """What a certificate says about its cluster. A caller can read it even if its own key is no longer valid."""

    cluster: str  #: a hash of the cluster's identity
    version: int  #: of the node list
    nodes: tuple[tuple[int, int], ...]  #: each id, with ``NodeList.added_in``

    @classmethod
    def of(cls, stored: StoredNode) -> Roster:
        """Return the roster of this node."""
        nodes = tuple(zip(stored.node_list.nodes, stored.node_list.added, strict=True))
        return cls(hashlib.sha256(stored.store.cluster).hexdigest()[:16], stored.node_list.version, nodes)

    @property
    def uri(self) -> str:
        """Its form in a certificate."""
        return f"vsync:{self.cluster}:{self.version}:{','.join(f'{node}.{added}' for node, added in self.nodes)}"


def roster_shown(certificate: bytes) -> Roster | None:
    """Return the roster in a certificate that a port has shown, if it has one. Nothing proves it."""
    try:
        extensions = x509.load_der_x509_certificate(certificate).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        _, cluster, version, nodes, *_ = names.get_values_for_type(x509.UniformResourceIdentifier)[0].split(":")
        pairs = (pair.split(".") for pair in nodes.split(","))
        return Roster(cluster, int(version), tuple((int(node), int(added)) for node, added in pairs))
    except Exception:  # noqa: BLE001 - whatever a stranger's bytes do to the decoder
        return None


def member_secret(key: ClusterKey) -> bytes:
    """Return what a node shows at another node's join port."""
    return key._derive("join member")


def invitation_secret(key: ClusterKey, number: bytes) -> bytes:
    """Return what a new host shows there."""
    return key._derive("join invitation", number)[:SECRET_BYTES]


def seeker_secret(join_secret: ClusterKey) -> bytes:
    """Return what a seeker shows there. The join secret cannot be calculated from it."""
    return join_secret._derive("join seeker")


def pin_of(key: ClusterKey) -> bytes:
    """Return the pin of the nodes that use this key."""
    return _pin(_private(key).public_key())


def pin_shown(certificate: bytes) -> bytes:
    """Return the pin of a certificate that a port has shown; nothing if it cannot be read."""
    try:
        return _pin(x509.load_der_x509_certificate(certificate).public_key())
    except Exception:  # noqa: BLE001 - whatever a stranger's bytes do to the decoder
        return b""


def is_ahead(certificate: bytes, serial: int, key: ClusterKey) -> bool:
    """True if its node has a later key store, which does not accept this key. Nothing proves that: it is advice."""
    try:
        name = x509.load_der_x509_certificate(certificate).subject.rfc4514_string()
        _, theirs, *accepted = name.split()
        return int(theirs) > serial and key.fingerprint not in accepted
    except Exception:  # noqa: BLE001 - whatever a stranger's bytes do to the decoder
        return False


def is_of_seeker(certificate: bytes) -> bool:
    """True for that of ``seeker_context``. A node shows it only to a caller that asks for ``SEEKER_NAME``."""
    try:
        return x509.load_der_x509_certificate(certificate).subject.rfc4514_string() == f"CN={_SEEKER_SUBJECT}"
    except Exception:  # noqa: BLE001 - whatever a stranger's bytes do to the decoder
        return False


@lru_cache(maxsize=4)
def port_context(
    keys: Keys, serial: int, roster: Roster | None = None, join_secret: ClusterKey | None = None
) -> ssl.SSLContext:
    """Return the context of a node that has these keys from the key store with this serial."""
    name = f"vsync {serial} {' '.join(key.fingerprint for key in keys.accepted)}"
    context = _server_context(keys.accepted[0], name, roster.uri if roster else "")

    def choose(connection: ssl.SSLSocket | ssl.SSLObject, server_name: str | None, _: object) -> None:
        if server_name == SEEKER_NAME and join_secret is not None:
            connection.context = seeker_context(join_secret)

    context.sni_callback = choose
    return context


@lru_cache(maxsize=2)
def seeker_context(join_secret: ClusterKey) -> ssl.SSLContext:
    """Return the context with which a host proves the join secret to a seeker."""
    return _server_context(join_secret, _SEEKER_SUBJECT, "")


def _server_context(key: ClusterKey, name: str, uri: str) -> ssl.SSLContext:
    context = new_context(ssl.PROTOCOL_TLS_SERVER, ssl.CERT_NONE)
    context.num_tickets = 0
    load_own(context, "", self_signed(_private(key), name, uri))
    return context


def caller_context() -> ssl.SSLContext:
    """Return the context of a caller. OpenSSL checks that the node has the key that it shows, and the caller that
    it is the pinned one.
    """
    return new_context(ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_NONE)


def _private(key: ClusterKey) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(key._derive("join port"))


def _pin(public: CertificatePublicKeyTypes) -> bytes:
    return hashlib.sha256(public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
