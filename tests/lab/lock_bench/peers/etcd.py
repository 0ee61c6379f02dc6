"""The commands that start etcd, and a client of its own lock. That queues its waiters; etcd3gw's lock polls."""

from __future__ import annotations

import base64
import http.client
import json
import ssl
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from tests.lab.lock_bench.peers.certificate import Tls
from vsync.errors import VsyncError

Address = tuple[str, int]  #: host and port

LEASE_S = 3600  #: longer than a bench, so it is never renewed
PATIENCE_S = 60.0
RETRY_S = 0.01


def commands(
    folder: Path, for_clients: Sequence[Address], for_members: Sequence[Address], tls: Tls | None = None
) -> list[list[str]]:
    """Return the command of each member of a cluster that has its data in this folder."""
    scheme, options = "http", []
    if tls:
        scheme = "https"
        options = [f"cert-file={tls.certificate}", f"key-file={tls.key}", f"trusted-ca-file={tls.certificate}"]
    clients, members = ([f"{scheme}://{host}:{port}" for host, port in each] for each in (for_clients, for_members))
    cluster = ",".join(f"n{n}={url}" for n, url in enumerate(members))
    return [
        [
            "etcd", "--name", f"n{n}", "--data-dir", str(folder / f"n{n}"), "--initial-cluster", cluster,
            *(f"--{key}={client}" for key in ("listen-client-urls", "advertise-client-urls")),
            *(f"--{key}={member}" for key in ("listen-peer-urls", "initial-advertise-peer-urls")),
            *(f"--{side}{option}" for side in ("", "peer-") for option in options),
        ]
        for n, (client, member) in enumerate(zip(clients, members, strict=True))
    ]  # fmt: skip


class Etcd:
    """A client of one member, with one connection and one lease. Its calls raise ``VsyncError`` after a minute.

    A request is sent again if it fails or has no reply within ``timeout_s``, as a leader that dies takes its
    requests with it. That is harmless, because the key of a lock is made of its name and the lease.
    """

    def __init__(
        self, address: Address, timeout_s: float = PATIENCE_S, tls: Tls | None = None, lease_s: int = LEASE_S
    ) -> None:
        self._connection = http.client.HTTPConnection(*address, timeout=timeout_s)
        if tls:
            context = ssl.create_default_context(cafile=tls.certificate)
            context.load_cert_chain(*tls)
            self._connection = http.client.HTTPSConnection(*address, timeout=timeout_s, context=context)
        self.lease = int(self._call("lease/grant", TTL=lease_s)["ID"])

    def acquire(self, name: str) -> Held:
        """Wait for the lock."""
        reply = self._call("lock/lock", name=base64.b64encode(name.encode()).decode(), lease=self.lease)
        return Held(self, reply["key"])

    def release(self, key: str) -> None:
        """Give up the lock with this key."""
        self._call("lock/unlock", key=key)

    def leads(self) -> bool:
        """True if this member is the leader."""
        status = self._call("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def term(self) -> int:
        """Return the number that each election increases."""
        return int(self._call("maintenance/status")["raftTerm"])

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _call(self, path: str, **arguments: object) -> Any:
        limit = time.monotonic() + PATIENCE_S
        while True:
            try:
                self._connection.request("POST", f"/v3/{path}", json.dumps(arguments).encode())
                response = self._connection.getresponse()
                body = response.read()
                if response.status == http.client.OK:
                    return json.loads(body)
                failure = body.decode(errors="replace")
            except (OSError, http.client.HTTPException) as error:
                self._connection.close()  # the next request connects again
                failure = repr(error)
            if time.monotonic() > limit:
                raise VsyncError(f"etcd has not carried out {path} within {PATIENCE_S:g} s: {failure}")
            time.sleep(RETRY_S)


class Held(NamedTuple):
    """A lock that a client has."""

    client: Etcd
    key: str

    def release(self) -> None:
        """Give it up."""
        self.client.release(self.key)
