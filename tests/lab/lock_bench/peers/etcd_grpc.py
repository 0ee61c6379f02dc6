"""etcd at its fastest: gRPC to the leader, one lease per client, and one transaction per lock.

The few messages are encoded here, so that no generated code is needed. The field numbers are those of etcd's
``rpc.proto``.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NamedTuple

from tests.lab.lock_bench.peers.certificate import Tls
from tests.lab.lock_bench.peers.etcd import LEASE_S, RETRY_S, Etcd
from tests.lab.lock_bench.peers.protobuf import field, first
from vsync.errors import VsyncError

_CREATE = 1  # Compare.target: the revision that created the key, which is 0 if the key does not exist
_TRANSACTION, _DELETE = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/DeleteRange"
_OPTIONS = [("grpc.enable_http_proxy", 0)]


class EtcdGrpc:
    """A client of the members at these ports of the loopback. It polls a busy lock every ``retry_s`` seconds."""

    def __init__(self, ports: Sequence[int], retry_s: float, tls: Tls | None = None) -> None:
        self._retry_s = retry_s
        self.port = port = leader(ports, tls)
        self._channel = new_channel(port, tls)
        self._transaction = self._channel.unary_unary(_TRANSACTION)
        self._delete = self._channel.unary_unary(_DELETE)
        self._range = self._channel.unary_unary("/etcdserverpb.KV/Range")
        self._put = self._channel.unary_unary("/etcdserverpb.KV/Put")
        self._method = cache(self._channel.unary_unary)
        self.lease = new_lease(port, tls=tls)

    def call(self, method: str, request: bytes) -> bytes:
        """Send an encoded request, and return the encoded response."""
        response: bytes = self._method(method)(request)
        return response

    def transact(self, *operations: bytes) -> bytes:
        """Carry out encoded operations in one transaction, and return the encoded response."""
        return self.call(_TRANSACTION, b"".join(field(2, each) for each in operations))

    def create(self, keys: Iterable[bytes]) -> bool:
        """Create all of these keys under the client's lease, unless one of them exists."""
        return succeeded(self._transaction(b"".join(_creation(key, self.lease) for key in keys)))

    def watch(self, prefix: bytes, revision: int = 0) -> Any:
        """Return an iterator over the encoded responses of a new watch. Its ``cancel()`` ends the watch."""
        requests: SimpleQueue[bytes | None] = SimpleQueue()
        requests.put(field(1, key_range(prefix) + field(3, revision)))
        stream = self._channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None))
        stream.add_done_callback(lambda _: requests.put(None))
        next(stream)  # the confirmation
        return stream

    def put(self, name: str, value: bytes) -> None:
        """Set a key."""
        self._put(field(1, name.encode()) + field(2, value))

    def get(self, name: str) -> bytes:
        """Read a key, and return the encoded response."""
        response: bytes = self._range(field(1, name.encode()))
        return response

    def add(self, name: str) -> int:
        """Add 1 to a counter with one write, and return it. The counter is the version of the key."""
        return (first(self._put(field(1, name.encode()) + field(4, True)), 2, 4) or 0) + 1

    def acquire(self, name: str) -> Held:
        """Wait for the lock."""
        key = name.encode()
        while not self.create([key]):
            time.sleep(self._retry_s)
        return Held(self, key)

    def release(self, key: bytes) -> None:
        """Release the lock with this key."""
        self._delete(field(1, key))


class Held(NamedTuple):
    """A lock that a client holds."""

    client: EtcdGrpc
    key: bytes

    def release(self) -> None:
        """Release it."""
        self.client.release(self.key)


class AsyncEtcdGrpc:
    """A client of one member for asyncio, and for names that nobody else uses."""

    def __init__(self, port: int) -> None:
        import grpc

        self._channel, self._error = grpc.aio.insecure_channel(f"127.0.0.1:{port}", _OPTIONS), grpc.RpcError
        self._transaction, self._delete = map(self._channel.unary_unary, (_TRANSACTION, _DELETE))
        self._lease = new_lease(port)

    async def lock(self, name: str, on_grant: Callable[[], None], timeout_s: float) -> None:
        """Acquire the lock, call the function, and release the lock. A request that fails is not repeated."""
        with suppress(self._error):
            if succeeded(await self._transaction(_creation(name.encode(), self._lease), timeout=timeout_s)):
                on_grant()
                await self._delete(field(1, name.encode()))


def new_channel(port: int, tls: Tls | None = None) -> Any:
    """Return a channel that shares its connection with no other."""
    import grpc

    address, options = f"127.0.0.1:{port}", [*_OPTIONS, ("grpc.use_local_subchannel_pool", 1)]
    if tls is None:
        return grpc.insecure_channel(address, options)
    certificate, key = (Path(file).read_bytes() for file in tls)
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(certificate, key, certificate), options)


def new_lease(port: int, seconds: int = LEASE_S, tls: Tls | None = None) -> int:
    """Return the id of a new lease."""
    with closing(Etcd(("127.0.0.1", port), tls=tls, lease_s=seconds)) as member:
        return member.lease


def keep_alive(port: int, lease: int, seconds: int) -> None:
    """Renew a new lease three times in its length, as etcd's client does. Return when it may have expired."""
    import grpc

    channel = new_channel(port)
    renew, expiry = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive"), time.monotonic() + seconds
    while (asked := time.monotonic()) < expiry:
        with suppress(grpc.RpcError):
            (reply,) = renew(iter([field(1, lease)]), timeout=expiry - asked)
            if not reply.endswith(field(3, seconds)):
                return
            expiry = asked + seconds
        time.sleep(max(expiry - seconds * 2 / 3 - time.monotonic(), RETRY_S))


def key_range(prefix: bytes) -> bytes:
    """Encode the two fields that select all keys with this prefix."""
    return field(1, prefix) + field(2, prefix[:-1] + bytes([prefix[-1] + 1]))


def _creation(key: bytes, lease: int) -> bytes:
    """Return the transaction that creates a key unless it exists."""
    return field(1, _is_absent(key)) + field(2, field(2, field(1, key) + field(3, lease)))


def _is_absent(key: bytes) -> bytes:
    return field(2, _CREATE) + field(3, key) + field(5, 0)


def leader(ports: Sequence[int], tls: Tls | None = None) -> int:
    """Return the port of the leader."""
    for port in ports:
        with closing(Etcd(("127.0.0.1", port), tls=tls)) as member:
            if member.leads():
                return port
    raise VsyncError("etcd has no leader")


def succeeded(response: bytes) -> bool:
    """Read the field that follows the header. That has four integers, so its length fits into one byte."""
    return response.startswith(field(2, True), 2 + response[1])
