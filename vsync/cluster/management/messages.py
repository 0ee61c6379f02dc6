"""What travels at the join port, inside TLS: one request and one reply, each a length and msgpack."""

from __future__ import annotations

import socket
import time
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgpack

from vsync.cluster.keystore import contents
from vsync.errors import RequestFailed
from vsync.helpers.shapes import COUNT, PAIR, either, fits, unpacked
from vsync.ipc.portability import without_sigpipe

VERSION = 1
MAX_REQUEST = 8192  #: anybody may send one
MAX_REPLY = contents.MAX_BYTES + 65536

_ID_OR_NAME = either(bytes, str)
_ENTER = {"host": bytes, "was": PAIR, "name": str, "addresses": [str], "cluster": bytes}, {"stored": bytes}
#: By verb: the shapes of its arguments and of its result.
SHAPES: dict[str, tuple[Any, Any]] = {
    "join": (
        {"number": bytes, "host": bytes, "name": str, "addresses": [str], "was": COUNT, "cluster": _ID_OR_NAME},
        {"stored": bytes, "transport": {"transport": str, "mtu": COUNT}},
    ),
    "hello": ({"host": bytes, "was": PAIR}, dict),  # the result is a greeting
    "enter": _ENTER,
    "enter_without_vote": _ENTER,
    "state": (
        {},
        {
            "view": str,
            "digest": bytes,
            "has_state": bool,
            "has_copies": bool,
            "has_disk": bool,
            "keys": [str],
            "key_list": str,
        },
    ),
    "standing": ({}, {"cluster": bytes, "node": COUNT, "primary": bool, "present": [COUNT], "node_list": bytes}),
    "leave": ({"node": COUNT, "added": COUNT}, {}),
    "move": ({"node": COUNT, "added": COUNT, "after": bytes, "addresses": [str]}, {}),
    "get": ({"digest": bytes, "node": COUNT}, {"store": bytes}),
    "fetch": ({"digest": bytes, "node": COUNT}, {}),
}
SEEKER_VERBS = ("hello", "enter", "enter_without_vote")  #: their callers know the join secret


class Request(NamedTuple):
    """``secret`` is that of an invitation for ``join``, of a seeker for ``SEEKER_VERBS``, and else of a member."""

    verb: str
    secret: bytes
    args: Mapping[str, Any]

    def __repr__(self) -> str:
        return f"Request({self.verb!r})"

    def encode(self) -> bytes:
        packed: bytes = msgpack.packb((VERSION, *self))
        return packed

    @classmethod
    def decode(cls, data: bytes) -> Request:
        """Raises ``RequestFailed``."""
        try:
            _, verb, secret, args = unpacked(data, (range(VERSION, VERSION + 1), str, bytes, dict))
            if verb in SHAPES and fits(args, SHAPES[verb][0]):
                return cls(verb, secret, args)
        except ValueError:
            pass
        raise RequestFailed(
            "invalid", "the node does not understand the request; install the same release on both hosts"
        )


def encode_reply(result: Mapping[str, Any] | RequestFailed) -> bytes:
    """Return the bytes of a result or a refusal."""
    packed: bytes = msgpack.packb((result.code, result.message) if isinstance(result, RequestFailed) else result)
    return packed


def decode_reply(verb: str, data: bytes) -> dict[str, Any]:
    """Return the result. Raises ``RequestFailed`` for a refusal, and for bytes that make no sense."""
    try:
        reply = unpacked(data, either((str, str), SHAPES[verb][1]))
    except ValueError:
        raise RequestFailed(
            "invalid", "cannot decode the node's reply; install the same release on both hosts"
        ) from None
    if isinstance(reply, tuple):
        raise RequestFailed(*reply)
    return dict(reply)


def time_left(deadline: float) -> float:
    """Return the seconds until a time of the monotonic clock. Raises ``TimeoutError`` if it has passed."""
    if (seconds := deadline - time.monotonic()) <= 0:
        raise TimeoutError("timed out")
    return seconds


def send(connection: socket.socket, data: bytes, deadline: float) -> None:
    """Raises ``OSError``."""
    rest = memoryview(len(data).to_bytes(4, "big") + data)
    while rest:  # with TLS, ``sendall`` begins the timeout again for each piece
        connection.settimeout(time_left(deadline))
        rest = rest[without_sigpipe(connection.send, rest) :]


def receive(connection: socket.socket, limit: int, deadline: float) -> bytes:
    """Raises ``OSError``."""
    length = int.from_bytes(_exactly(connection, 4, deadline), "big")
    if length > limit:
        raise ConnectionAbortedError("the message is too long")
    return _exactly(connection, length, deadline)


def _exactly(connection: socket.socket, length: int, deadline: float) -> bytes:
    data = bytearray()
    while len(data) < length:
        connection.settimeout(time_left(deadline))
        if not (more := without_sigpipe(connection.recv, length - len(data))):
            raise ConnectionAbortedError("the connection was closed")
        data += more
    return bytes(data)
