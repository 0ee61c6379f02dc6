"""Makes a snapshot with a version, a write that has raised, queued writes and a tail: ``unsettled_snapshot FILE``.

Run it with release 0.6.0, as ``conftest.py`` describes. It prints the writes that a complete import has applied.
The tail depends on timing, so delete the file and repeat the command if its exit code is 1.
"""

import contextlib
import os
import sys
import threading
import time

import vsync
from tests.released.cluster import LIMIT_S, NAMES, SIXTH, Cluster, Package
from tests.waiting import until


def attempt(cluster, name, file):
    """One member never reports on the write that raises, and then the other nodes stall during later writes."""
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
    others = [vsync.Replica(vsync.connect(cluster.url(node)), name, apply=int, **functions) for node in "aabb"]
    for other in others:
        other.sync(LIMIT_S)
    for data in (b"raises", b"1", b"2"):
        replica.submit(data, version=3)
        time.sleep(0.1)
    others[0].submit(b"3")
    time.sleep(0.001)
    with contextlib.ExitStack() as stalls:
        stalls.enter_context(cluster.paused("c"))
        for number, other in enumerate(others[1:], 4):
            other.submit(b"%d" % number)
        time.sleep(0.2)
        stalls.enter_context(cluster.paused("b"))
        until(lambda: not cluster.status("a")["view"]["primary"], "the loss of the quorum")
        with contextlib.suppress(TimeoutError, vsync.VsyncError):
            replica.close()
    with contextlib.closing(SnapshotFile(Disk(), file, name)) as saved:
        position = saved.open().position
    queued, tail = (
        [write for batch in part for write in batch[6]] for part in (position.unsettled[3], position.tail)
    )
    return [*log, *queued, *tail] if position.unsettled[2] and queued and tail else []


if __name__ == "__main__":
    with Cluster(SIXTH, states=False) as nodes:
        for node in NAMES:
            nodes.start(node, Package.from_environment())
        nodes.together()
        writes = attempt(nodes, "sample/unsettled", sys.argv[1])
    print(b",".join(writes).decode(), flush=True)
    os._exit(not writes)  # a thread hangs
