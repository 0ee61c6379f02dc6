"""A process with a slow CPU needs time for its work, and the ring goes on meanwhile."""

from __future__ import annotations

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.slow_cpu import MESSAGE_US, PERIOD_US, REQUEST_US, CpuOptions


@pytest.mark.parametrize("has_quota", [False, True])
def test_work_takes_its_cpu_time_divided_by_the_share(has_quota):
    options, count = CpuOptions(factor=10, share=0.1, has_quota=has_quota), 200
    with SimCluster(n=3, seed=1) as cluster:
        cluster.settle()
        view, began = cluster[1].view, cluster.scheduler.now
        cluster[1].limit_cpu(options)
        for _ in range(count):
            cluster[1].send(b"x")
        cluster.run_until(lambda: len(cluster[1].delivered) == count, within=10)
        least = count * (REQUEST_US + MESSAGE_US) * options.factor / options.share
        assert least - 2 * PERIOD_US < cluster.scheduler.now - began < 2 * least
        assert cluster[1].view == view


def test_the_next_process_has_no_limit():
    with SimCluster(n=3, seed=1) as cluster:
        cluster.settle()
        cluster[1].limit_cpu(CpuOptions())
        cluster[1].send(b"x")
        cluster.crash(1)
        cluster.restart(1)
        cluster.settle()
        assert cluster[1].cpu is None
        assert not cluster[2].delivered
