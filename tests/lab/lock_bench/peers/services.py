"""Other lock services for comparison, each with its usual Python client. We start their servers on the loopback.

Redis, one server without persistence (redis-py's lock); Redlock, three such servers; etcd, three nodes (over gRPC,
etcd3gw's lock, or etcd's own); ZooKeeper, three nodes (kazoo's lock); PostgreSQL, one server (advisory locks). The
clients are the extra ``peers``. What is not installed is left out, and the report says why.
"""

from __future__ import annotations

import contextlib
import glob
import importlib.util
import json
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from tests.lab.lock_bench.peers import etcd, postgres
from tests.lab.lock_bench.peers.certificate import Tls, new_identity
from tests.lab.lock_bench.peers.etcd_grpc import EtcdGrpc
from tests.lab.lock_bench.peers.redlock import Redlock
from tests.lab.ring_bench.opened import Opened
from vsync.errors import VsyncError
from vsync.testing.local_cluster import free_ports, start_child

Acquire = Callable[[str], Any]  #: waits for the lock of a name, and returns something with ``release()``
Started = tuple[list[int], Sequence[Sequence[str]]]  #: the port of each server for clients, and their commands

ETCD = "etcd"  #: with its own lock
TLS_PEERS = ("redlock", "etcd-grpc", ETCD)  #: their ``client`` and ``servers`` also take a ``Tls``
TTL_S = 10
RETRY_S = 0.001  #: clients of Redis and etcd ask again and again for a lock that another one has
START_S = 40.0
JARS = "/usr/share/java"


class Peer(NamedTuple):
    """A lock service. ``client`` connects to the first of the ports, unless it needs all servers or the leader.

    ``servers`` returns these ports, and the commands that start the servers with their data in a folder. It is
    ``None`` for PostgreSQL, which has a launcher of its own.
    """

    program: str  #: or its path
    package: str  #: Debian's
    module: str  #: of Python
    client: Callable[..., Acquire]
    servers: Callable[..., Started] | None


def missing(peer: str) -> str:
    """Return why this peer cannot be measured here; empty if it can."""
    program, package, module, *_ = ALL_PEERS[peer]
    if program.startswith("/"):
        if not glob.glob(program):
            return f"{program} is not installed (package {package})"
        if program.endswith(".jar") and shutil.which("java") is None:
            return "java is not installed (package default-jre-headless)"
    elif shutil.which(program) is None:
        return f"{program} is not installed (package {package})"
    if importlib.util.find_spec(module) is None:
        return f"the Python package {module} is not installed (the extra peers)"
    return ""


def absent_peers(wanted: bool, peers: Iterable[str]) -> dict[str, str]:
    """Return those of the peers that are not measured, and why."""
    return {peer: why for peer in peers if (why := missing(peer) if wanted else "not asked for (--peers)")}


def present_peers(wanted: bool, peers: Iterable[str]) -> list[str]:
    """Return those of the peers that are measured."""
    return [peer for peer in peers if wanted and not missing(peer)]


def client_of(peer: str, ports: Sequence[int], tls: Tls | None) -> Acquire:
    """Connect to the ``Server`` with these attributes."""
    client = ALL_PEERS[peer].client
    return client(ports, tls) if tls else client(ports)


class Server(Opened):
    """The servers of one peer. ``with`` starts and ends them; ``ports`` are those that clients use.

    Only etcd and ZooKeeper accept a number of ``nodes``.
    """

    def __init__(self, peer: str, encrypted: bool = False, nodes: int | None = None) -> None:
        self.peer = peer
        self.ports: list[int] = []
        self.tls: Tls | None = None
        self._encrypted, self._nodes = encrypted, nodes
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def _open(self, stack: contextlib.ExitStack) -> None:
        servers = ALL_PEERS[self.peer].servers
        if servers is None:
            self.ports = [stack.enter_context(postgres.Postgres()).port]
            return
        folder = Path(tempfile.mkdtemp(prefix="vsync-peer-"))
        stack.callback(shutil.rmtree, folder, True)
        self.tls = new_identity(folder) if self._encrypted else None
        options = {"tls": self.tls, "nodes": self._nodes}
        self.ports, commands = servers(folder, **{key: value for key, value in options.items() if value})
        self._log, self._commands = folder / "log", dict(zip(self.ports, commands, strict=True))
        for port in self.ports:
            self.start(port)
            stack.callback(self.stop, port)
        self._wait_ready(self._log)

    def start(self, port: int) -> None:
        """Start the server that has this port for clients, without waiting for it."""
        self._processes[port] = start_child(self._commands[port], self._log)

    def stop(self, port: int, number: int = signal.SIGKILL) -> None:
        """Send a signal to a server, and wait for its exit."""
        self._processes[port].send_signal(number)
        self._processes[port].wait()

    @property
    def pids(self) -> list[int]:
        """The process ids of the servers, except PostgreSQL's."""
        return [process.pid for process in self._processes.values()]

    def _wait_ready(self, log: Path) -> None:
        """Wait until a client can lock and unlock. Raises ``VsyncError``."""
        limit, files = time.monotonic() + START_S, self.tls or ()
        while True:
            done = subprocess.run(
                [sys.executable, "-P", "-m", __name__, self.peer, json.dumps(self.ports), *files],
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


def _redis_client(ports: Sequence[int]) -> Acquire:
    import redis

    client = redis.Redis(host="127.0.0.1", port=ports[0])
    return lambda name: _acquired(client.lock(name, timeout=TTL_S, sleep=RETRY_S))


def _redlock_client(ports: Sequence[int], tls: Tls | None = None) -> Acquire:
    return Redlock(ports, TTL_S, RETRY_S, tls).acquire


def _redis(count: int, folder: Path, tls: Tls | None = None) -> Started:
    ports = free_ports(count)
    options = "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir", str(folder)
    listen = ["--port"]
    if tls:
        files = "--tls-cert-file", tls.certificate, "--tls-key-file", tls.key, "--tls-ca-cert-file", tls.certificate
        listen = [*files, "--port", "0", "--tls-port"]
    return ports, [["redis-server", *options, *listen, str(port)] for port in ports]


def _etcd_client(ports: Sequence[int]) -> Acquire:
    import etcd3gw

    client = etcd3gw.client(host="127.0.0.1", port=ports[0], api_path="/v3/")
    return lambda name: _acquired(client.lock(id=name, ttl=TTL_S))


def _etcd_queue_client(ports: Sequence[int], tls: Tls | None = None) -> Acquire:
    return etcd.Etcd(("127.0.0.1", ports[0]), tls=tls).acquire


def _etcd_grpc_client(ports: Sequence[int], tls: Tls | None = None) -> Acquire:
    return EtcdGrpc(ports, RETRY_S, tls).acquire


def _etcd(folder: Path, tls: Tls | None = None, nodes: int = 3) -> Started:
    ports = free_ports(2 * nodes)
    addresses = [("127.0.0.1", port) for port in ports]
    return ports[:nodes], etcd.commands(folder, addresses[:nodes], addresses[nodes:], tls)


def _zookeeper_client(ports: Sequence[int]) -> Acquire:
    from kazoo.client import KazooClient

    client = KazooClient(hosts=f"127.0.0.1:{ports[0]}")
    client.start()
    return lambda name: _acquired(client.Lock(f"/lock/{name}", "bench"))


def _zookeeper(folder: Path, nodes: int = 3) -> Started:
    for_clients, for_quorum, for_election = (free_ports(nodes) for _ in range(3))
    servers = "".join(f"server.{n + 1}=127.0.0.1:{for_quorum[n]}:{for_election[n]}\n" for n in range(nodes))
    jars = ":".join(sorted(glob.glob(f"{JARS}/*.jar")))
    main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
    commands: list[Sequence[str]] = []
    for n in range(nodes):
        data = folder / f"z{n}"
        data.mkdir()
        (data / "myid").write_text(str(n + 1))
        config = folder / f"z{n}.cfg"
        config.write_text(
            f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={for_clients[n]}\n"
            f"clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false\n{servers}"
        )
        commands.append(["java", "-Xmx512m", "-cp", jars, main, str(config)])
    return for_clients, commands


def _postgres_client(ports: Sequence[int]) -> Acquire:
    return postgres.AdvisoryLocks(ports[0]).acquire


PEERS = {
    "redis-py": Peer("redis-server", "redis-server", "redis", _redis_client, partial(_redis, 1)),
    "redlock": Peer("redis-server", "redis-server", "redis", _redlock_client, partial(_redis, 3)),
    "etcd-grpc": Peer("etcd", "etcd-server", "grpc", _etcd_grpc_client, _etcd),
    "etcd3gw": Peer("etcd", "etcd-server", "etcd3gw", _etcd_client, _etcd),
    "kazoo": Peer(f"{JARS}/zookeeper-3*.jar", "zookeeper", "kazoo", _zookeeper_client, _zookeeper),
    "postgres": Peer(postgres.PROGRAM, "postgresql", "psycopg", _postgres_client, None),
}
#: etcd's own lock is the peer where callers wait or nodes fail.
ALL_PEERS = PEERS | {ETCD: Peer("etcd", "etcd-server", "http.client", _etcd_queue_client, _etcd)}


if __name__ == "__main__":  # one pair, to see whether the servers are there
    client_of(sys.argv[1], json.loads(sys.argv[2]), Tls(*sys.argv[3:]) if sys.argv[3:] else None)("try").release()
