"""One broken path between real daemons."""

from __future__ import annotations

import pytest

import dlm
from tests.live.helpers import log_lines, status
from tests.waiting import until
from vsync.testing.network_namespaces import NetnsCluster, missing
from vsync.transport.config import TRANSPORTS

MISSING = missing()
pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.alone,
    pytest.mark.skipif(bool(MISSING), reason=f"network namespaces: {MISSING}"),
]

BROKEN = [{"from": 1, "to": 3}, {"from": 3, "to": 1}]
INTERVALS = 25  #: merge intervals: more than the longest delay between two attempts to merge


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_the_ring_pauses_once_names_the_path_and_merges_when_it_heals(transport):
    with NetnsCluster(transport=transport) as net:

        def ring(name):
            return status(net, name)["ring"]

        net.network.deafen("a", "c")
        net.network.deafen("c", "a")
        until(lambda: all(ring(name)["broken_paths"] == BROKEN for name in "abc"), "all name the path")
        until(lambda: status(net, "b")["view"]["primary"], "a primary pair")
        before = ring("b")["counters"]
        with dlm.connect(net["b"].url) as locks, locks.lock("x", timeout=20) as held:
            until(
                lambda: ring("b")["counters"]["memb_paths_tx"] > before["memb_paths_tx"] + INTERVALS, "the survey"
            )
            assert ring("b")["counters"]["gather_entered"] == before["gather_entered"]
            (line,) = log_lines(net["b"], "path_broken")
            assert "warning" in line
            assert "a and c do not hear each other" in line
            net.network.undeafen("a", "c")
            net.network.undeafen("c", "a")
            until(lambda: all(ring(name)["members"] == [1, 2, 3] for name in "abc"), "one ring")
            assert held.valid
        assert not any(ring(name)["broken_paths"] for name in "abc")
