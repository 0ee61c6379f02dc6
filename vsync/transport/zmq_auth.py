"""Authentication of ZeroMQ connections: one CURVE key pair, derived from the cluster key, for all servers and
clients.

A client must know the server's public key to connect. That key is never sent in the clear, so the client needs the
cluster key to derive it. The server in turn accepts one client key only, the same one. libzmq asks a handler about
that (ZAP), which is a REP socket that the node's loop polls.

A CURVE server has one key pair only. So a node with two cluster keys listens with the one that it uses, and
connects with whichever of the two the peer takes.
"""

from __future__ import annotations

import zmq
from zmq.utils import z85

from vsync.transport.cluster_key import ClusterKey
from vsync.types.status.problem import Problem

FAILURES = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL,
    zmq.EVENT_HANDSHAKE_FAILED_AUTH,
)
_DOMAIN = b"vsync"
_ZAP = "inproc://zeromq.zap.01"
_CRYPTOGRAPHIC = 0x11000001
_MECHANISM = 0x11000002


class Curve:
    """What the sockets of a cluster with a key need."""

    def __init__(self, key: ClusterKey) -> None:
        self.key = key
        self._secret = z85.encode(key._derive("zmq-curve"))
        self._public = zmq.curve_public(self._secret)

    def guard(self, server: zmq.Socket[bytes]) -> None:
        """Make ``server`` refuse clients without the key, at the addresses to which it is bound after this."""
        server.setsockopt(zmq.CURVE_SERVER, 1)
        server.setsockopt(zmq.CURVE_SECRETKEY, self._secret)
        server.setsockopt(zmq.ZAP_DOMAIN, _DOMAIN)

    def present(self, client: zmq.Socket[bytes]) -> None:
        """Make ``client`` prove that it has the key, and demand the same of the server. Call this before it
        connects.
        """
        client.setsockopt(zmq.CURVE_SERVERKEY, self._public)
        client.setsockopt(zmq.CURVE_PUBLICKEY, self._public)
        client.setsockopt(zmq.CURVE_SECRETKEY, self._secret)

    def answer(self, handler: zmq.Socket[bytes]) -> None:
        """Decide on every handshake that waits (RFC 27)."""
        try:
            while True:
                version, number, domain, _, _, mechanism, *credentials = handler.recv_multipart(zmq.DONTWAIT)
                good = (domain, mechanism, credentials) == (_DOMAIN, b"CURVE", [z85.decode(self._public)])
                verdict = (b"200", b"") if good else (b"400", b"another key")
                handler.send_multipart([version, number, *verdict, b"", b""], zmq.DONTWAIT)
        except zmq.Again:
            return


def open_handler(context: zmq.Context[zmq.Socket[bytes]]) -> zmq.Socket[bytes]:
    """Return the socket to ``answer``."""
    handler = context.socket(zmq.REP)
    handler.setsockopt(zmq.LINGER, 0)
    handler.bind(_ZAP)
    return handler


def other_key(kind: int, value: int) -> bool:
    """True if a handshake has failed because the keys of its ends differ."""
    return kind == zmq.EVENT_HANDSHAKE_FAILED_AUTH or value == _CRYPTOGRAPHIC


def reason(kind: int, value: int, has_key: bool) -> Problem:
    """Return what a failed handshake means."""
    if kind == zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL and value == _MECHANISM:
        if not has_key:
            return Problem("no_key_here", "it uses a cluster key and this node has none")
        return Problem("no_key_there", "it uses no cluster key, but this node does")
    if other_key(kind, value):
        return Problem("other_key", "its cluster key does not match")
    if kind == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL:
        cause = "it closed the connection during the handshake: probably its cluster key does not match"
        return Problem("other_key", cause)
    cause = f"its ZMTP handshake is incompatible (libzmq error {value:#x})"
    return Problem("bad_frame", cause, "is it a vsync node with transport zmq?")
