"""Finds nodes of a backed-up cluster that still run. A restore beside them would grant each lock twice.

The cluster key may have changed since the backup. The certificate at the port for remote clients has not.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from vsync.cluster.keystore.backup import Backup
from vsync.cluster.keystore.ports import client_address, join_address
from vsync.cluster.management.certificates import caller_context, is_of_seeker
from vsync.helpers.url import host_and_port
from vsync.ipc.remote.host_names import connect
from vsync.ipc.remote.key_changes import certificate_of

ANSWER_S = 2.0
_THREADS = 32


def survivors(backup: Backup, also: Iterable[str] = ()) -> list[str]:
    """Return where a node answers that may belong to the backup's cluster: at its addresses, or at ``also``."""
    certificate = ssl.PEM_cert_to_DER_cert(certificate_of(backup.node_pem))

    def may_have_survived(address: str) -> bool:
        if shown := _certificate_at(client_address(address)):
            return shown == certificate
        # A paused daemon shows no certificate, and an adopted node may serve remote clients at another port.
        # A host that has lost its disk and is waiting for its seeds listens at the join port too, but has no node.
        port = join_address(address)
        return _accepts_connections(port) and not is_of_seeker(_certificate_at(port) or b"")

    addresses = list(dict.fromkeys([*(address for node in backup.nodes for address in node.addresses), *also]))
    with ThreadPoolExecutor(_THREADS) as pool:
        answers = list(pool.map(may_have_survived, addresses))
    return [address for address, survived in zip(addresses, answers, strict=True) if survived]


def _certificate_at(port: str) -> bytes | None:
    try:
        with (
            connect(host_and_port(port), ANSWER_S) as plain,
            caller_context().wrap_socket(plain) as connection,
        ):
            return connection.getpeercert(binary_form=True)
    except (OSError, ValueError):
        return None


def _accepts_connections(port: str) -> bool:
    try:
        connect(host_and_port(port), ANSWER_S).close()
    except (OSError, ValueError):
        return False
    return True
