"""The status has only what is true now. The clock is virtual."""

from __future__ import annotations

from dlm.node.service import DlmService
from tests.live.cores import Cores
from vsync.core.core import Core
from vsync.types.views import ClusterConfig, Peer


def test_a_refusal_is_shown_as_long_as_the_refused_process_speaks():
    cores = Cores(3)
    engine = cores.cores[1].engine
    for _ in range(5):
        engine.bad_frame(2, "stop the wrong one")
        cores.run(1_000_000)
        assert [(row["node"], row["why"]) for row in engine.status()["refused"]] == [(2, "stop the wrong one")]
    cores.run(2_000_000)
    assert engine.status()["refused"] == []


def test_a_node_without_a_view_waits_since_its_start_and_not_since_that_of_its_host():
    config = ClusterConfig("prod", 1, (Peer(1, "a", ("h:1",)), Peer(2, "b", ("h:2",))))
    service = DlmService(config)
    Core(config, 1, [service], None).start(54 * 60_000_000)
    assert service.status()["waiting"][0]["since_us"] == 0
