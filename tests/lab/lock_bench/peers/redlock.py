"""Redlock: a lock that a majority of independent Redis servers has granted.

This client is as fast as the algorithm allows. It writes to all servers before it reads a reply, needs no thread
for that, and goes on as soon as a majority agrees. It uses the bare connections of redis-py, without their pool.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from tests.lab.lock_bench.peers.certificate import Tls

DRIFT = 0.01  #: share of the time to live that is kept for clocks that differ
#: Deletes the key if it still has this client's value.
RELEASE = 'if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end'


class Redlock:
    """A client of the servers at these ports of the loopback. It asks again after ``retry_s``, on average."""

    def __init__(self, ports: Sequence[int], ttl_s: float, retry_s: float, tls: Tls | None = None) -> None:
        import redis

        connect: Any = redis.Connection  # it has no annotations
        if tls:
            certificate, key = tls
            connect = partial(
                redis.SSLConnection, ssl_certfile=certificate, ssl_keyfile=key, ssl_ca_certs=certificate
            )
        self._connections = [connect(host="127.0.0.1", port=port) for port in ports]
        self._majority = len(ports) // 2 + 1
        self._ttl_s = ttl_s
        self._retry_s = retry_s
        self._unread: list[Any] = []  # connections whose last reply was not needed
        for connection in self._connections:
            connection.send_command("SCRIPT", "LOAD", RELEASE)
            self._script = connection.read_response()

    def acquire(self, name: str) -> Held:
        """Wait for the lock."""
        value = os.urandom(16)
        while True:
            valid_until = time.monotonic() + self._ttl_s * (1 - DRIFT)
            agreed = self._ask_all("SET", name, value, "NX", "PX", round(self._ttl_s * 1000))
            if agreed and time.monotonic() < valid_until:
                return Held(self, name, value)
            self.release(name, value)  # a minority may have granted it
            time.sleep(random.uniform(0, 2 * self._retry_s))

    def release(self, name: str, value: bytes) -> None:
        """Delete the key at all servers where it has this value."""
        self._ask_all("EVALSHA", self._script, 1, name, value)

    def _ask_all(self, *command: object) -> bool:
        """Send a command to all servers. Return whether a majority has carried it out."""
        for connection in self._unread:
            connection.read_response()
        packed = self._connections[0].pack_command(*command)
        for connection in self._connections:
            connection.send_packed_command(packed)
        self._unread = self._connections[::-1]
        agreed = 0
        while agreed < self._majority <= agreed + len(self._unread):
            agreed += bool(self._unread.pop().read_response())
        return agreed >= self._majority


class Held(NamedTuple):
    """A lock that a client has."""

    client: Redlock
    name: str
    value: bytes

    def release(self) -> None:
        """Give it up."""
        self.client.release(self.name, self.value)
