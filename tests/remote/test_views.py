"""Views that end a node's locks although it has not vanished. A client behind a cut keeps its last deadline."""

from dataclasses import replace

import pytest

from dlm.node.service import DlmService
from dlm.testing.workload import LockPlugin
from tests.dlm.test_sim import IDLE, Stage
from vsync.testing import SimCluster
from vsync.testing.simulator.options import scaled


@pytest.fixture(params=[True, False], ids=["remote", "local only"])
def remote(request, monkeypatch):
    """Without ``[remote]`` nobody waits, which shows that each scene needs the rule."""
    make = DlmService.__init__
    if request.param:
        monkeypatch.setattr(
            DlmService, "__init__", lambda s, config: make(s, replace(config, sections={"remote": {}}))
        )
    monkeypatch.setattr("dlm.testing.workload.check_losses", lambda *args: None)
    return request.param


class Three(Stage):
    def __init__(self):
        self.locks = LockPlugin(1, IDLE)
        self.cluster = SimCluster(n=3, seed=1, timing=replace(scaled(0.2), lease=3_000_000), plugins=[self.locks])
        for node in self.cluster:
            node.start()
        self.cluster.settle()
        self.granted(self.locks.lock(self.client(3), b"x"), within=10)


def test_a_node_that_drops_its_table(remote):
    stage = Three()
    service = stage.locks.lockers[3]
    deadline = service.replica.lease.deadline
    service._drop_copy("diverged")
    service.host.reform("test")
    stage.granted(stage.locks.lock(stage.client(1), b"x"), within=10)
    assert (stage.cluster[3].clock() >= deadline) == remote


def test_a_newcomer_may_have_missed_a_forced_release(remote):
    stage = Three()
    stage.cluster.crash(2)
    stage.cluster.settle()
    stage.cluster.restart(2)
    stage.until(lambda: stage.locks.lockers[2].replica.open)
    newcomer, member = (stage.locks.lockers[node].replica.remote for node in (2, 1))
    assert newcomer.may_hold(b"space\0x") == remote
    assert not newcomer.may_hold(b"\0x")
    assert not member.waits
    stage.cluster.run_until(lambda: not newcomer.waits, 10)
