"""etcd at its fastest: gRPC to the leader, one lease per client, and one transaction per lock.

The few messages are encoded here, so that no generated code is needed. The field numbers are those of etcd's
``rpc.proto``.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from tests.lab.lock_bench.peers.certificate import Tls
from tests.lab.lock_bench.peers.etcd import LEASE_S, RETRY_S, Etcd
from vsync.errors import VsyncError

_CREATE = 1  # Compare.target: the revision that created the key, which is 0 if the key does not exist
_VALUE = 3  # another target
_NUMBER_BYTES = 8
_TRANSACTION, _DELETE = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/DeleteRange"
_OPTIONS = [("grpc.enable_http_proxy", 0)]


class EtcdGrpc:
    """A client of the members at these ports of the loopback. It polls a busy lock every ``retry_s`` seconds."""

    def __init__(self, ports: Sequence[int], retry_s: float, tls: Tls | None = None) -> None:
        import grpc

        self._retry_s = retry_s
        port = _leader(ports, tls)
        address = f"127.0.0.1:{port}"
        if tls:
            certificate, key = (Path(file).read_bytes() for file in tls)
            credentials = grpc.ssl_channel_credentials(certificate, key, certificate)
            self._channel = grpc.secure_channel(address, credentials, _OPTIONS)
        else:
            self._channel = grpc.insecure_channel(address, _OPTIONS)
        self._transaction = self._channel.unary_unary(_TRANSACTION)
        self._delete = self._channel.unary_unary(_DELETE)
        self._range = self._channel.unary_unary("/etcdserverpb.KV/Range")
        self._put = self._channel.unary_unary("/etcdserverpb.KV/Put")
        self._lease = new_lease(port, tls=tls)

    def put(self, name: str, value: bytes) -> None:
        """Set a key."""
        self._put(_field(1, name.encode()) + _field(2, value))

    def get(self, name: str) -> bytes:
        """Read a key, and return the encoded response."""
        response: bytes = self._range(_field(1, name.encode()))
        return response

    def add(self, name: str) -> int:
        """Add 1 to a number: read it, write it unless it has changed, and repeat that if it has."""
        key = name.encode()
        while True:
            found = self._range(_field(1, key))
            # The value is the last field of the only pair. The count, 1, follows in two bytes.
            before = found[-2 - _NUMBER_BYTES : -2] if len(found) > 2 + found[1] else b""
            after = int.from_bytes(before) + 1
            expected = _field(2, _VALUE) + _field(3, key) + _field(7, before) if before else _is_absent(key)
            put = _field(2, _field(1, key) + _field(2, after.to_bytes(_NUMBER_BYTES)))
            if _succeeded(self._transaction(_field(1, expected) + _field(2, put))):
                return after

    def acquire(self, name: str) -> Held:
        """Wait for the lock."""
        key = name.encode()
        while not _succeeded(self._transaction(_creation(key, self._lease))):
            time.sleep(self._retry_s)
        return Held(self, key)

    def release(self, key: bytes) -> None:
        """Release the lock with this key."""
        self._delete(_field(1, key))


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
            if _succeeded(await self._transaction(_creation(name.encode(), self._lease), timeout=timeout_s)):
                on_grant()
                await self._delete(_field(1, name.encode()))


def new_lease(port: int, seconds: int = LEASE_S, tls: Tls | None = None) -> int:
    """Return the id of a new lease."""
    with closing(Etcd(("127.0.0.1", port), tls=tls, lease_s=seconds)) as member:
        return member.lease


def keep_alive(port: int, lease: int, seconds: int) -> None:
    """Renew a new lease three times in its length, as etcd's client does. Return when it may have expired."""
    import grpc

    channel = grpc.insecure_channel(f"127.0.0.1:{port}", [*_OPTIONS, ("grpc.use_local_subchannel_pool", 1)])
    renew, expiry = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive"), time.monotonic() + seconds
    while (asked := time.monotonic()) < expiry:
        with suppress(grpc.RpcError):
            (reply,) = renew(iter([_field(1, lease)]), timeout=expiry - asked)
            if not reply.endswith(_field(3, seconds)):
                return
            expiry = asked + seconds
        time.sleep(max(expiry - seconds * 2 / 3 - time.monotonic(), RETRY_S))


def _creation(key: bytes, lease: int) -> bytes:
    """Return the transaction that creates a key unless it exists."""
    return _field(1, _is_absent(key)) + _field(2, _field(2, _field(1, key) + _field(3, lease)))


def _is_absent(key: bytes) -> bytes:
    return _field(2, _CREATE) + _field(3, key) + _field(5, 0)


def _leader(ports: Sequence[int], tls: Tls | None) -> int:
    for port in ports:
        with closing(Etcd(("127.0.0.1", port), tls=tls)) as member:
            if member.leads():
                return port
    raise VsyncError("etcd has no leader")


def _succeeded(response: bytes) -> bool:
    """Read the field that follows the header. That has four integers, so its length fits into one byte."""
    return response.startswith(_field(2, True), 2 + response[1])


def _field(number: int, value: int | bytes) -> bytes:
    """Encode one field of a protocol buffer."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
