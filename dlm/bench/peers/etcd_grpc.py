"""etcd at its fastest: gRPC to the leader, one lease per client, and one transaction per lock.

The three messages are encoded here, so that no generated code is needed. The field numbers are those of etcd's
``rpc.proto``.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from dlm.bench.peers.certificate import Tls
from dlm.bench.peers.etcd import LEASE_S, PATIENCE_S, Etcd
from vsync.errors import VsyncError

__all__ = ["EtcdGrpc"]

_CREATE = 1  # Compare.target: the revision that created the key, which is 0 if the key does not exist


class EtcdGrpc:
    """A client of the members at these ports of the loopback. It polls a busy lock every ``retry_s`` seconds."""

    def __init__(self, ports: Sequence[int], retry_s: float, tls: Tls | None = None) -> None:
        import grpc

        self._retry_s = retry_s
        address, options = f"127.0.0.1:{_leader(ports, tls)}", [("grpc.enable_http_proxy", 0)]
        if tls:
            certificate, key = (Path(file).read_bytes() for file in tls)
            credentials = grpc.ssl_channel_credentials(certificate, key, certificate)
            self._channel = grpc.secure_channel(address, credentials, options)
        else:
            self._channel = grpc.insecure_channel(address, options)
        self._transaction = self._channel.unary_unary("/etcdserverpb.KV/Txn")
        self._delete = self._channel.unary_unary("/etcdserverpb.KV/DeleteRange")
        self._lease = 1 + secrets.randbits(62)
        grant = self._channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
        grant(_field(1, LEASE_S) + _field(2, self._lease), timeout=PATIENCE_S)

    def acquire(self, name: str) -> Held:
        """Wait for the lock."""
        key = name.encode()
        is_absent = _field(2, _CREATE) + _field(3, key) + _field(5, 0)
        put = _field(2, _field(1, key) + _field(3, self._lease))
        while not _succeeded(self._transaction(_field(1, is_absent) + _field(2, put))):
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
