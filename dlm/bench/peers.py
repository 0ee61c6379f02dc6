"""Other lock services for comparison, each with its usual Python client. We start their servers on the loopback.

Redis, one server without persistence (redis-py's lock); etcd, three nodes (etcd3gw's lock); ZooKeeper, three nodes
(kazoo's lock). The clients are the extra ``peers``. What is not installed is left out, and the report says why.
"""

from __future__ import annotations

import contextlib
import glob
import importlib.util
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from vsync.bench.opened import Opened
from vsync.errors import VsyncError
from vsync.testing.local_cluster import die_with_parent, free_ports

__all__ = ["PEERS", "Acquire", "Server", "absent_peers", "missing"]

Acquire = Callable[[str], Any]  #: waits for the lock of a name, and returns something with ``release()``

TTL_S = 10
RETRY_S = 0.001  #: clients of Redis and etcd ask again and again for a lock that another one has
START_S = 40.0
JARS = "/usr/share/java"


class Peer(NamedTuple):
    """A lock service. ``client`` connects to a port.

    ``servers`` returns that port, and the commands that start the servers with their data in a folder.
    """

    program: str  #: or its path
    package: str  #: Debian's
    module: str  #: of Python
    client: Callable[[int], Acquire]
    servers: Callable[[Path], tuple[int, list[Sequence[str]]]]


def missing(peer: str) -> str:
    """Return why this peer cannot be measured here; empty if it can."""
    program, package, module, *_ = PEERS[peer]
    if program.startswith("/"):
        if not glob.glob(program):
            return f"{program} is not installed (package {package})"
        if shutil.which("java") is None:
            return "java is not installed (package default-jre-headless)"
    elif shutil.which(program) is None:
        return f"{program} is not installed (package {package})"
    if importlib.util.find_spec(module) is None:
        return f"the Python package {module} is not installed (the extra peers)"
    return ""


def absent_peers(wanted: bool) -> dict[str, str]:
    """Return the peers that are not measured, and why."""
    return {peer: why for peer in PEERS if (why := missing(peer) if wanted else "not asked for (--peers)")}


class Server(Opened):
    """The servers of one peer. ``with`` starts and ends them; ``port`` is one that clients use."""

    def __init__(self, peer: str) -> None:
        self.peer = peer
        self.port = 0

    def _open(self, stack: contextlib.ExitStack) -> None:
        folder = Path(tempfile.mkdtemp(prefix="vsync-peer-"))
        stack.callback(shutil.rmtree, folder, True)
        self.port, commands = PEERS[self.peer].servers(folder)
        log = folder / "log"
        with open(log, "ab") as out:
            for command in commands:
                process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, preexec_fn=die_with_parent()
                )
                stack.callback(process.wait)
                stack.callback(process.kill)
        self._wait_ready(log)

    def _wait_ready(self, log: Path) -> None:
        """Wait until a client can lock and unlock. Raises ``VsyncError``."""
        limit = time.monotonic() + START_S
        while True:
            done = subprocess.run(
                [sys.executable, "-m", "dlm.bench.peers", self.peer, str(self.port)],
                stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False, timeout=START_S,
            )  # fmt: skip
            if done.returncode == 0:
                return
            if time.monotonic() > limit:
                said = log.read_text(errors="replace")[-1800:]
                raise VsyncError(f"{self.peer}: its servers did not start: {done.stderr[-300:]}\n{said}")


def _acquired(lock: Any) -> Any:
    while not lock.acquire():
        time.sleep(RETRY_S)
    return lock


def _redis_client(port: int) -> Acquire:
    import redis

    client = redis.Redis(host="127.0.0.1", port=port)
    return lambda name: _acquired(client.lock(name, timeout=TTL_S, sleep=RETRY_S))


def _redis(folder: Path) -> tuple[int, list[Sequence[str]]]:
    (port,) = free_ports(1)
    address = "--bind", "127.0.0.1", "--port", str(port)
    return port, [["redis-server", *address, "--save", "", "--appendonly", "no", "--dir", str(folder)]]


def _etcd_client(port: int) -> Acquire:
    import etcd3gw

    client = etcd3gw.client(host="127.0.0.1", port=port, api_path="/v3/")
    return lambda name: _acquired(client.lock(id=name, ttl=TTL_S))


def _etcd(folder: Path) -> tuple[int, list[Sequence[str]]]:
    ports = free_ports(6)
    clients, peers = ports[:3], ports[3:]
    cluster = ",".join(f"n{n}=http://127.0.0.1:{port}" for n, port in enumerate(peers))
    return clients[0], [
        [
            "etcd", "--name", f"n{n}", "--data-dir", str(folder / f"n{n}"), "--initial-cluster", cluster,
            *(f"--{key}=http://127.0.0.1:{client}" for key in ("listen-client-urls", "advertise-client-urls")),
            *(f"--{key}=http://127.0.0.1:{peer}" for key in ("listen-peer-urls", "initial-advertise-peer-urls")),
        ]
        for n, (client, peer) in enumerate(zip(clients, peers, strict=True))
    ]  # fmt: skip


def _zookeeper_client(port: int) -> Acquire:
    from kazoo.client import KazooClient

    client = KazooClient(hosts=f"127.0.0.1:{port}")
    client.start()
    return lambda name: _acquired(client.Lock(f"/lock/{name}", "bench"))


def _zookeeper(folder: Path) -> tuple[int, list[Sequence[str]]]:
    ports = free_ports(9)
    servers = "".join(f"server.{n + 1}=127.0.0.1:{ports[n]}:{ports[n + 3]}\n" for n in range(3))
    jars = ":".join(sorted(glob.glob(f"{JARS}/*.jar")))
    main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
    commands: list[Sequence[str]] = []
    for n in range(3):
        data = folder / f"z{n}"
        data.mkdir()
        (data / "myid").write_text(str(n + 1))
        config = folder / f"z{n}.cfg"
        config.write_text(
            f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={ports[n + 6]}\n"
            f"clientPortAddress=127.0.0.1\nadmin.enableServer=false\n{servers}"
        )
        commands.append(["java", "-Xmx512m", "-cp", jars, main, str(config)])
    return ports[6], commands


PEERS = {
    "redis-py": Peer("redis-server", "redis-server", "redis", _redis_client, _redis),
    "etcd3gw": Peer("etcd", "etcd-server", "etcd3gw", _etcd_client, _etcd),
    "kazoo": Peer(f"{JARS}/zookeeper-3*.jar", "zookeeper", "kazoo", _zookeeper_client, _zookeeper),
}


if __name__ == "__main__":  # one pair, to see whether the servers are there
    PEERS[sys.argv[1]].client(int(sys.argv[2]))("try").release()
