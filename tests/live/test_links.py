"""Real daemons with two links each: one is cut, and nobody notices – no view change, no lock that waits for long.

Link 0 of every node goes through a relay that can be cut (``tests.lab.ring_bench.failover.cables``).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

import dlm
from tests.lab.ring_bench.failover.cables import Cables, relays
from tests.live.helpers import status, view_ids, works
from tests.waiting import until
from vsync.testing.local_cluster import LocalCluster
from vsync.types.views import Timing

pytestmark = [pytest.mark.live, pytest.mark.long]


class Worker:
    """Takes and releases the same lock on one node, as fast as it can; knows the longest wait."""

    def __init__(self, url: str) -> None:
        self.longest = 0.0
        self.count = 0
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(url,))
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self._thread.join()

    def _run(self, url: str) -> None:
        with dlm.connect(url) as locks:
            while not self._over.is_set():
                began = time.monotonic()
                with locks.lock("shared", mode=dlm.Mode.CR, timeout=10):
                    self.count += 1
                self.longest = max(self.longest, time.monotonic() - began)


@pytest.fixture(params=["zmq", "udp"])
def cabled(request: pytest.FixtureRequest) -> Iterator[tuple[LocalCluster, Cables]]:
    with relays(request.param) as cabled:
        yield cabled


def states(cluster: LocalCluster, link: int) -> set[str]:
    rows = [row for name in cluster.names for row in status(cluster, name)["transport"]["links"]]
    return {row["state"] for row in rows if row["link"] == link}


@pytest.mark.alone
def test_one_of_two_links_is_cut_and_nobody_notices(cabled: tuple[LocalCluster, Cables]) -> None:
    cluster, cables = cabled
    until(lambda: states(cluster, 0) == states(cluster, 1) == {"up"}, "all links are up")
    works(cluster)
    before = view_ids(cluster)
    workers = [Worker(node.url) for node in cluster.nodes]
    try:
        until(lambda: all(worker.count for worker in workers), "the workers work")
        cables.cut()
        counts = [worker.count for worker in workers]
        until(lambda: states(cluster, 0) == {"down"}, "link 0 is down everywhere")
        until(lambda: all(w.count > c for w, c in zip(workers, counts, strict=True)), "the workers go on")
        cables.heal()
        until(lambda: states(cluster, 0) == {"up"}, "link 0 is up again")
    finally:
        for worker in workers:
            worker.stop()
    assert view_ids(cluster) == before
    assert states(cluster, 1) == {"up"}
    works(cluster)
    # Long before the ring would have missed its token; the promise for a machine that is not busy is 300 ms.
    assert max(worker.longest for worker in workers) * 1e6 < Timing().token
