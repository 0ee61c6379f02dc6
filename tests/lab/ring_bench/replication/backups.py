"""A backup and a recovery of large states, by the real commands, while another program takes locks."""

from __future__ import annotations

import hashlib
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import vsync
from tests.lab.ring_bench.replication.members import LOCK_PAUSE_S, WAIT_S, as_locker
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError
from vsync.replicas.admin import Follower, Import
from vsync.replicas.upload import Contents
from vsync.services.states.kinds import UNKNOWN
from vsync.testing.local_cluster import LocalCluster

STATE_BYTES = 100_000_000  #: just below the default limit
CHUNK_BYTES = 100_000
IDLE_S = 3.0  #: for which locks are timed without a command
#: Prints the peak of its memory last. ``getrusage`` would include that of the parent, because it survives ``exec``.
COMMAND = """
import re, sys
from vsync.cli import run
code = run(sys.argv[1:])
print(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])
sys.exit(code)
"""

Figures = dict[tuple[str, str], float]  #: by case and unit


def measure(cluster: LocalCluster, size: int) -> Figures:
    """Save this many bytes, lose them on all disks, and recover them. Raises ``VsyncError`` if they differ then."""
    sizes = {f"bench/{start}": min(STATE_BYTES, size - start) for start in range(0, size, STATE_BYTES)}
    with vsync.connect(cluster.nodes[0].url) as client:
        for name, length in sizes.items():
            upload = Import(Follower(client, name, WAIT_S), name, UNKNOWN, None)
            upload.run(
                Contents(_chunks(name, length)), {"since": upload.follow()["since"], "version": 0}, None, None
            )
    figures = _timed(cluster, size, "backup", "cluster.backup")
    cluster.leave_together(cluster.names)
    for file in list(cluster.folder.glob("*/states.db*")):
        file.unlink()
    for name in cluster.names:
        cluster.restart(name)
    cluster.wait_view(cluster.names)
    figures |= _timed(cluster, size, "recover", "--from", "cluster.backup", "--yes")
    for name, length in sizes.items():
        _check(cluster.nodes[-1].url, name, length)
    return figures


def ring_number(cluster: LocalCluster) -> int:
    """It rises with each view change."""
    status = cluster.status(cluster.names[0])
    assert status is not None
    return int(status["view"]["id"].partition(".")[2], 16)


def _chunks(name: str, length: int) -> Iterator[bytes]:
    source = random.Random(name)
    return (source.randbytes(min(CHUNK_BYTES, length - start)) for start in range(0, length, CHUNK_BYTES))


def _check(url: str, name: str, length: int) -> None:
    wanted, loaded = hashlib.sha256(), hashlib.sha256()
    for chunk in _chunks(name, length):
        wanted.update(chunk)
    with (
        vsync.connect(url) as client,
        vsync.Replica(client, name, apply=id, save=bytes, load=loaded.update) as state,
    ):
        state.sync(WAIT_S)
    if loaded.digest() != wanted.digest():
        raise VsyncError(f"the recovered state {name} differs from the saved one")


def _timed(cluster: LocalCluster, size: int, *words: str) -> Figures:
    first, second = cluster.nodes[:2]
    with Workers([(as_locker, (first.url, second.url))]) as workers:
        workers.ask(0, "begin", "lock", LOCK_PAUSE_S)
        time.sleep(IDLE_S)
        idle, before, began = max(workers.ask(0, "end")), ring_number(cluster), time.monotonic()
        workers.ask(0, "begin", "lock", LOCK_PAUSE_S)
        memory = _run(cluster.folder, *words, "--url", first.url)
        seconds, busy = time.monotonic() - began, max(workers.ask(0, "end"))
    figures = {
        ("time", "s"): seconds, ("memory", "MB"): memory / 1e6, ("memory, to the data", "ratio"): memory / size,
        ("view changes", "count"): ring_number(cluster) - before, ("longest lock", "ms"): busy / 1000,
        ("longest lock before", "ms"): idle / 1000,
    }  # fmt: skip
    return {(f"{words[0]}: {case}", unit): value for (case, unit), value in figures.items()}


def _run(folder: Path, *words: str) -> int:
    """Return the peak of the command's memory in bytes."""
    command = [sys.executable, "-P", "-c", COMMAND, *words]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise VsyncError(f"vsync {words[0]} has failed: {done.stderr}")
    return int(done.stdout.split()[-1]) * 1024
