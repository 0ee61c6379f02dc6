"""A cluster with ``engine = "corosync"``: each node has a network namespace, and a real corosync daemon in it."""

from __future__ import annotations

import shutil
import signal
import subprocess
from collections.abc import Mapping
from typing import Any

from tests.lab.ring import network_namespaces
from vsync.errors import TransportError
from vsync.testing.local_cluster import LocalNode, start_child
from vsync.transport.corosync.library import load

_MOUNTS = 'mount -n --bind "$0/shm" /dev/shm && mount -n --bind "$0/run" /run && exec "$@"'


def missing() -> str:
    """Return why there can be no such cluster here; nothing if there can."""
    if shutil.which("corosync") is None:
        return "corosync is not installed (package corosync)"
    try:
        load()
    except TransportError as e:
        return str(e)
    return network_namespaces.missing()


class CorosyncCluster(network_namespaces.NetnsCluster):
    """Takes the arguments of ``NetnsCluster``. ``sections`` has the lines of ``corosync.conf``, by section."""

    def __init__(self, timing: Mapping[str, float] | None = None, **more: Any) -> None:
        super().__init__(timing, engine="corosync", **more)
        self.corosync: dict[str, subprocess.Popen[bytes]] = {}
        self.sections = {
            "totem": ["version: 2", "cluster_name: local", "token: 1000", "token_coefficient: 0"],
            "quorum": ["provider: corosync_votequorum"],
            "logging": ["to_stderr: yes", "to_syslog: no", "blackbox: off"],
        }

    def start(self) -> None:
        """Start corosync and ``vsyncd`` at each node, and wait for one primary view. Raises ``ClusterError``."""
        for name in self.names:
            self.start_corosync(name)
        super().start()

    def start_corosync(self, name: str, wiped: bool = False) -> None:
        """``wiped``: with an empty state directory, so that its ring ids begin again."""
        folder = self.folder / f"corosync-{name}"
        if wiped:
            shutil.rmtree(folder / "state")
        for part in ("state", "run", "shm"):
            (folder / part).mkdir(parents=True, exist_ok=True)
        if name not in self.corosync:  # on a busy disk, shared memory would stop the daemon
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", folder / "shm"], check=True)
        nodes = [
            _section("node", [f"nodeid: {n.id}", f"name: {n.name}", f"ring0_addr: {self.network.address(n.name)}"])
            for n in self.nodes
        ]
        system = [f"state_dir: {folder / 'state'}", "sched_rr: no", "move_to_root_cgroup: no"]
        sections = {**self.sections, "nodelist": nodes, "system": system}
        file = folder / "corosync.conf"
        file.write_text("".join(_section(*each) for each in sections.items()))
        self.corosync[name] = start_child([*self.inside(name), "corosync", "-f", "-c", str(file)], folder / "log")

    def kill_corosync(self, name: str, number: int = signal.SIGKILL) -> None:
        """End the corosync daemon of a node, and wait for that."""
        self.corosync[name].send_signal(number)
        self.corosync[name].wait()

    def inside(self, name: str) -> list[str]:
        """Return what to put before a command that is to reach this node's corosync.

        ``ip netns exec`` makes mounts private. So pid file and shared memory of a killed daemon stay in the folder.
        """
        return [*self.network.inside(name), "sh", "-c", _MOUNTS, str(self.folder / f"corosync-{name}")]

    def close(self) -> None:
        """End all processes. Idempotent."""
        for name in self.corosync:
            self.kill_corosync(name)
            subprocess.run(["umount", "-l", self.folder / f"corosync-{name}" / "shm"], check=False)
        self.corosync.clear()
        super().close()

    def _command(self, node: LocalNode) -> list[str]:
        return [*self.inside(node.name), *super(network_namespaces.NetnsCluster, self)._command(node)]


def _section(name: str, lines: list[str]) -> str:
    return "\n".join([f"{name} {{", *lines, "}\n"])
