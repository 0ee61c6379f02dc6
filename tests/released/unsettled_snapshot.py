"""Makes a snapshot with a version, a write that has raised, queued writes and a tail: ``unsettled_snapshot FILE``.

Run it with release 0.6.0, as ``conftest.py`` describes. It prints the writes that a complete import has applied.
"""

import contextlib
import itertools
import os
import sys
import threading
import time

import vsync
from tests.released.cluster import LIMIT_S, NAMES, SIXTH, Cluster, Package


def attempt(cluster, name, file):
    """Another member never reports on the write that raises, and then the other nodes stall amid a burst."""
    from vsync.replication.snapshot.disk import Disk
    from vsync.replication.snapshot.file import SnapshotFile

    log = []

    def apply(data):
        log.append(data) if data != b"raises" else int(data)

    def hang(data):
        threading.Event().wait(None if data == b"raises" else 0)

    functions = {"save": lambda: b",".join(log), "load": id, "version": 3}
    replica = vsync.Replica(vsync.connect(cluster.url("a")), name, apply=apply, snapshot=file, **functions)
    replica.write(b"saved", LIMIT_S, version=2)
    vsync.Replica(vsync.connect(cluster.url("a")), name, apply=hang, **functions).sync(LIMIT_S)
    replica.submit(b"raises")
    with contextlib.ExitStack() as stalls:
        for number in range(60):
            replica.submit(b"%d" % number, version=3 if number else 0)
            time.sleep(0.001)
            if number == 10:
                stalls.enter_context(cluster.paused("c"))
                stalls.enter_context(cluster.paused("b"))
        cluster_of_one = lambda: len(cluster.status("a")["view"]["members"]) == 1  # noqa: E731
        while not cluster_of_one():
            time.sleep(0.1)
        with contextlib.suppress(TimeoutError, vsync.VsyncError):
            replica.close()
    with contextlib.closing(SnapshotFile(Disk(), file, name)) as saved:
        position = saved.open().position
    queued, tail = (
        [write for batch in part for write in batch[6]] for part in (position.unsettled[3], position.tail)
    )
    return [*log, *queued, *tail] if position.unsettled[2] and queued and tail else None


if __name__ == "__main__":
    for _ in itertools.count():
        with Cluster(SIXTH, states=False) as nodes:
            for node in NAMES:
                nodes.start(node, Package.from_environment())
            nodes.together()
            if writes := attempt(nodes, "sample/unsettled", sys.argv[1]):
                print(b",".join(writes).decode(), flush=True)
                break
        os.remove(sys.argv[1])
    os._exit(0)
