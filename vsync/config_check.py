"""What ``vsyncd --check-config`` prints. ``vsync report`` runs this module, which starts faster than the daemon."""

from __future__ import annotations

import os
import sys

from vsync.config.file import Settings, load
from vsync.config.plugins import load_services
from vsync.config.service_user import check_as_service
from vsync.errors import VsyncError
from vsync.helpers.text import one_line
from vsync.service import complete
from vsync.transport.config import name_warnings

__all__ = ["print_check"]


def print_check(file: str, settings: Settings, user: str | None) -> int:
    """Check everything that can be known without opening anything. Host names are looked up."""
    cluster, daemon = settings.cluster, settings.daemon
    user = check_as_service(file, daemon.state_dir, user)
    if "remote" in cluster.sections:
        from vsync.ipc.remote.key_list import read_key_list

        read_key_list(cluster.sections["remote"]["keys"])
    services = [complete(service) for service in load_services(cluster)]
    names = ", ".join(service.name for service in services) or "none"
    key = settings.transport.key
    print(
        f"{file}: good. Cluster {cluster.cluster!r}, node {cluster.name(cluster.node)!r} of {len(cluster.peers)}, "
        f"transport {settings.transport.kind}, key {key.fingerprint if key else 'none'}, "
        f"socket {daemon.socket}, state {daemon.state_dir}, services: {names}"
    )
    if user is not None:
        print(one_line(f"{file}: it and its key files were read as user {user}"))
    of_services = [text for service in services for text in service.advice()]
    for advice in name_warnings(cluster, settings.transport) + of_services:
        print(one_line(f"{file}: {advice}"))
    return 0


def _main(file: str, node: str | None = None) -> int:
    try:
        return print_check(file, load(file, node, any_owner=os.geteuid() == 0), None)
    except VsyncError as e:
        print(one_line(f"vsyncd: {e}"), file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
