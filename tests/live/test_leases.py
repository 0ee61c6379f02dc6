"""Daemons whose ``lease_ms`` differs, as while the option is changed node by node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

import dlm
from tests.live.helpers import status
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def cluster() -> Iterator[LiveCluster]:
    """The lease of c is much longer than the others'."""
    cluster = LiveCluster()
    config = cluster["c"].config
    config.write_text(config.read_text().replace("lease_ms = 6000", "lease_ms = 30000\nkeep_ms = 30000"))
    with cluster:
        cluster.wait_view(["a", "b", "c"])
        yield cluster


def test_a_daemon_with_a_longer_lease_stands_still(cluster: LiveCluster) -> None:
    """Its client's lock has ended by the time that somebody else gets it; and people are told what differs."""
    differs = "[timing] lease_ms differs: 6000 at a, b; 30000 at c. The shortest applies to all; make them equal"
    until(lambda: status(cluster, "a")["services"]["dlm"]["notice"] == differs, "the status names the difference")
    assert differs in cluster["a"].log.read_text()
    with closing(dlm.connect(cluster["c"].url)) as there, closing(dlm.connect(cluster["a"].url)) as here:
        held = there.acquire("critical", timeout=60)
        assert held.valid
        cluster.stop("c")
        try:
            here.acquire("critical", timeout=60)
            assert not held.valid
        finally:
            cluster.cont("c")
