"""corosync beside our own figures: the runner works where corosync is installed.

These tests share one file because their clusters have the same network namespaces, so they must not run at once.
"""

from __future__ import annotations

import pytest

from tests.lab.ring_bench.corosync import cluster as corosync
from tests.lab.ring_bench.corosync import load as corosync_load
from tests.lab.ring_bench.corosync.cluster import CorosyncSubject
from tests.lab.ring_bench.corosync.load import CorosyncLoad
from tests.waiting import until

MISSING, NO_LOAD = corosync.missing(), corosync_load.missing()
pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.timing,
    pytest.mark.skipif(bool(MISSING), reason=f"corosync: {MISSING}"),
]


def test_three_daemons_a_kill_a_restart_and_a_cut_cable() -> None:
    with CorosyncSubject() as subject, subject.watch(["1", "2"]) as watch:
        before = watch.until(subject.names, 30)
        subject.kill("3")
        after = watch.until(["1", "2"], 60)
        assert after > before
        subject.restart("3")
        again = watch.until(subject.names, 60)
        assert again > after
        subject.network.cut("3")
        apart = watch.until(["1", "2"], 60)
        assert apart > again
        subject.network.mend("3")
        assert watch.until(subject.names, 60) > apart


@pytest.mark.skipif(bool(NO_LOAD), reason=f"corosync: {NO_LOAD}")
@pytest.mark.parametrize("encrypted", [False, True])
def test_latency_and_throughput(encrypted: bool) -> None:
    """The program that sends is compiled, all of its members take part, and it counts."""
    with CorosyncLoad(encrypted=encrypted) as load:
        latency = load.latency(64, 20)
        assert latency.p50_us
        assert latency.p50_us > 0
        # The ring delivers nothing while one daemon gets no CPU, which can last for a whole measurement.
        until(lambda: load.throughput(1000, 0.2).value > 0, "a delivered message")
