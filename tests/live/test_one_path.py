"""One broken path between real daemons."""

from __future__ import annotations

import pytest

import dlm
from tests.lab.ring.network_namespaces import NetnsCluster, missing
from tests.live.helpers import counters, log_lines, status
from tests.waiting import until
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
LEASE = 10  #: merge intervals after which a member without quorum has lost its locks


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


def test_a_node_that_returns_with_a_broken_path_costs_no_member_its_lock():
    """By the ids alone, a would take the place of b. The locks are not kept: the keep time would hide a loss."""
    path, lost = [{"from": 1, "to": 2}, {"from": 2, "to": 1}], []

    def on_lost(held, why):
        lost.append((held.name, why))

    with NetnsCluster() as net:
        net.network.unplug("a")
        net.wait_view("bc")
        until(lambda: status(net, "a")["ring"]["members"] == [1], "a ring of a alone")
        net.network.deafen("a", "b")
        net.network.deafen("b", "a")
        with (
            dlm.connect(net["b"].url, keep=False) as at_b,
            dlm.connect(net["c"].url, keep=False) as at_c,
            at_b.lock("b", timeout=20, on_lost=on_lost) as held_at_b,
            at_c.lock("c", timeout=20, on_lost=on_lost) as held_at_c,
        ):
            net.network.plug("a")
            until(lambda: status(net, "c")["ring"]["broken_paths"] == path, "c names the path")
            sent = counters(net, "c")["memb_paths_tx"]
            until(lambda: counters(net, "c")["memb_paths_tx"] > sent + LEASE, "the time of a lease")
            assert not lost
            assert held_at_b.valid
            assert held_at_c.valid
            assert [status(net, name)["ring"]["members"] for name in "abc"] == [[1], [2, 3], [2, 3]]
