"""The rows of the load table about an operator's commands in a large cluster.

Each command is a process of its own at node a, and its time includes its start. Neighbours in the order of names
have different masters, which is the most work for a list. Bystanders are at the nodes a and b.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from importlib.util import find_spec
from typing import NamedTuple

import dlm
from dlm.protocol.modes import EX, NL
from tests.lab.lock_bench.load.crowd import Crowd, request
from tests.lab.lock_bench.load.watching import WAIT_S, LoadRow, Watched, watched
from tests.lab.lock_bench.measuring import Bench
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster, free_ports, start_child


class Size(NamedTuple):
    """How large the cluster is."""

    nodes: int
    clients: int
    names: int


SMALL, FULL = Size(3, 30, 660), Size(16, 500, 11_000)
SHARED = 11  #: one name of so many has a lock of a second node
QUEUES = 10  #: names for which clients wait; each client waits for one
CALM_S = 2.0
CACHED_S = 1.1  #: servers repeat an answer for a second; the bench measures new ones

#: Each command, and a text that it must print. No lock is of process 1, but all masters have to look.
COMMANDS = {
    "vsync version": "vsync",
    "vsync status": "PRIMARY",
    "vsync check --json": "findings",
    "vsync top --once": "queue/",
    "vsync report -c a.toml --log a.log": ".tar.gz",
    "vsync members": "local",
    "vsync groups": "groups",
    "vsync nodes ls": "VOTES",
    "vsync config diff": "",
    "dlm ls": "queue/0",
    "dlm ls --json": "queue/0",
    "dlm ls --fresh": "queue/0",
    "dlm ls --waiting": "queue/0",
    "dlm ls --node b": "item/00001",
    "dlm ls --pid 1": "RESOURCE",
    "dlm show item/00001": "crowd",
    "dlm show queue/0 --why": "holds EX",
    "dlm history queue/0": "waiting",
    "dlm space ls": "default",
    "dlm failures": "NEEDS",
    "dlm run free -- echo done": "done",
    "dlm break queue/1": "stuck",
}
#: The commands that serve HTTP, their paths, and a text that each must have.
SERVERS = {
    "vsync metrics": {"/metrics": "vsync_up 1", "/readyz": ""},
    "vsync web --public": {"/state": "queue/", "/names": "item/", "/names?text=queue": "queue/0"},
}


def operators(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows, between two without any command. Raises ``VsyncError``."""
    size = FULL if bench.options.full else SMALL
    bench.tell(f"commands: {size.nodes} nodes, {size.clients} clients, {size.names} names")
    with watched(bench.transport, size.nodes, at="ab") as scene, ExitStack() as stack:
        _fill(scene.cluster, size, stack)
        yield _calm(scene, size)
        for line, expected in COMMANDS.items():
            with scene.measure(line, size.names) as row:
                _run(scene.cluster, line, expected)
            yield row
        for line in SERVERS:
            if line == "vsync metrics" and find_spec("prometheus_client") is None:
                bench.tell(f"{line} is not measured: it needs the extra metrics")
            else:
                yield from _served(scene, size, line)
        yield _calm(scene, size)


def _calm(scene: Watched, size: Size) -> LoadRow:
    with scene.measure("no command", size.names) as row:
        time.sleep(CALM_S)
    return row


def _served(scene: Watched, size: Size, line: str) -> Iterator[LoadRow]:
    """Start a server, and measure one request for each of its paths."""
    cluster, (port,) = scene.cluster, free_ports(1)
    log = cluster.folder / f"{port}.log"
    options = "--url", cluster["a"].url, "--listen", f"127.0.0.1:{port}"
    command = [sys.executable, "-P", "-m", *line.split(), *options]
    with start_child(command, log) as server:
        try:
            cluster.wait(
                lambda: server.poll() is not None or "http://" in log.read_text(), f"{line} does not start"
            )
            if server.poll() is not None:
                raise VsyncError(f"{line} has exited: {log.read_text()}")
            for path, expected in SERVERS[line].items():
                time.sleep(CACHED_S)
                with scene.measure(f"{line.split()[1]}: GET {path}", size.names) as row:
                    _get(port, path, expected)
                yield row
        finally:
            server.kill()


def _get(port: int, path: str, expected: str) -> None:
    with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
        connection.request("GET", path)
        if expected not in (text := connection.getresponse().read().decode()):
            raise VsyncError(f"{path} lacks {expected!r}: {text[-500:]}")


def _fill(cluster: LocalCluster, size: Size, stack: ExitStack) -> None:
    """Connect the clients, which stay until ``stack`` ends, and let them lock and wait."""
    crowds = [stack.enter_context(closing(Crowd())) for _ in cluster.nodes]
    for at, crowd in enumerate(crowds):
        crowd.connect(cluster.nodes[at].socket, len(range(at, size.clients, size.nodes)))
    members = [list(crowd.members.values()) for crowd in crowds]

    def lock(number: int, name: str, mode: int) -> None:
        place, at = divmod(number % size.clients, size.nodes)
        member = members[at][place]
        member.ask([request("lock", h=next(member.handles), name=name.encode(), mode=mode)])

    for mode, step, neighbour in ((EX, 1, 0), (NL, SHARED, 1)):
        for count, number in enumerate(range(0, size.names, step)):
            lock(number + neighbour, f"item/{number:05}", mode)
            if count % size.clients == 0 or number + step >= size.names:
                for crowd in crowds:
                    crowd.settle()
    stuck = stack.enter_context(closing(dlm.connect(cluster["c"].url, name="stuck")))
    held = [stuck.acquire(f"queue/{number}", timeout=WAIT_S, cache=False) for number in range(QUEUES)]
    stack.callback(held.clear)
    for number in range(size.clients):
        lock(number, f"queue/{number % QUEUES}", EX)
    channel = stuck._latest_session.channel
    cluster.wait(lambda: channel.call("dlm", "stats", {})["waiters"] == size.clients, "not all clients wait")


def _run(cluster: LocalCluster, line: str, expected: str) -> None:
    try:
        done = subprocess.run(
            [sys.executable, "-P", "-m", *line.split()], stdin=subprocess.DEVNULL, capture_output=True, text=True,
            env={**os.environ, "VSYNC_URL": cluster["a"].url}, cwd=cluster.folder, timeout=WAIT_S, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise VsyncError(f"{line} has not ended within {WAIT_S:g} s") from None
    tolerated = (0, 1) if line.startswith("vsync check") else (0,)  # it warns of long waits
    if done.returncode not in tolerated or expected not in done.stdout:
        raise VsyncError(
            f"{line} has failed with exit code {done.returncode}: {(done.stdout + done.stderr)[-500:]}"
        )
    if "  ?  " in done.stdout and line.startswith("dlm ls"):
        raise VsyncError(f"{line} lacks the answer of a master")
