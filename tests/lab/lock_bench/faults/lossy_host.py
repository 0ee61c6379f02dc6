"""Hosts in network namespaces, of which one loses packets."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterable, Iterator

from tests.lab.ring import network_namespaces
from tests.lab.ring.network_namespaces import Network
from vsync.errors import VsyncError

HEALTHY, LOSSY = "a", "c"  #: the hosts of the bystander and of the loss
TABLE = "table ip lossy_host"


def missing() -> str:
    """Return why no host can lose packets here; empty if one can."""
    no_nft = "" if shutil.which("nft") else "nft is not installed (package nftables)"
    return network_namespaces.missing() or no_nft


@contextlib.contextmanager
def losing(network: Network, percent: float, receivers: Iterable[str]) -> Iterator[None]:
    """In the block, the ``receivers`` drop so many of the packets from or to the lossy host. Raises ``VsyncError``.

    No sender drops any, because its kernel would tell the program.
    """
    lossy = network.address(LOSSY)
    chain = "chain input { type filter hook input priority 0; iifname e0 %s numgen random mod 10000 < %d drop; }"
    with contextlib.ExitStack() as stack:
        for host in receivers if percent else ():
            which = f"ip {'daddr' if host == LOSSY else 'saddr'} {lossy}"
            _nft(network, host, f"{TABLE} {{\n{chain % (which, round(percent * 100))}\n}}")
            stack.callback(_nft, network, host, f"delete {TABLE}")
        yield


def _nft(network: Network, host: str, script: str) -> None:
    command = [*network.inside(host), "nft", "-f", "-"]
    done = subprocess.run(command, input=script + "\n", capture_output=True, text=True, check=False)
    if done.returncode:
        raise VsyncError(f"nft has refused the rules of host {host}: {done.stderr.strip()}")
