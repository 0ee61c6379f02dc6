"""Views that end a node's locks although it has not vanished. A client behind a cut keeps its last deadline."""

from dataclasses import replace

import pytest

from dlm.node.service import DlmService
from dlm.table.messages import Kind, Message
from tests.dlm.stage import IDLE, Stage
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import scaled
from vsync.types.views import NO_RING


@pytest.fixture(params=[True, False], ids=["remote", "local only"])
def remote(request, monkeypatch):
    """Without ``[remote]`` nobody waits, which shows that each scene needs the rule."""
    make = DlmService.__init__
    if request.param:
        monkeypatch.setattr(
            DlmService, "__init__", lambda s, config: make(s, replace(config, sections={"remote": {}}))
        )
    monkeypatch.setattr("tests.lab.locks.workload.check_losses", lambda *args: None)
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
    service.schedule.invalidate()  # the vote that finds a divergence also resets it
    service.transitions.drop_copy("diverged")
    service.host.reform("test")
    stage.granted(stage.locks.lock(stage.client(1), b"x"), within=10)
    assert (stage.cluster[3].clock() >= deadline) == remote


def release_by_force(stage, node):
    """Let a node begin the wait for former holders. One that is absent never says that it has none."""
    service = stage.locks.lockers[node]
    message = Message(Kind.SPACE_RELEASE, NO_RING, 1, ("space", 0, 0, 2))
    service.replica.former_holders.released(service.host.me, message, 0, [1, 2, 3], service.replica.now)


@pytest.mark.parametrize("released", [False, True])
@pytest.mark.long(except_every=3)
def test_a_newcomer_may_have_missed_a_forced_release(remote, released):
    stage = Three()
    stage.cluster.crash(2)
    stage.cluster.settle()
    if released:
        release_by_force(stage, 1)
    stage.cluster.restart(2)
    stage.until(lambda: stage.locks.lockers[2].replica.open)
    newcomer, member = (stage.locks.lockers[node].replica.former_holders for node in (2, 3))
    assert newcomer.may_hold(b"space\0x") == released
    assert not newcomer.may_hold(b"\0x")
    assert not member.waits
    stage.cluster.run_until(lambda: not newcomer.waits, 10)


def test_a_node_that_loses_its_quorum_and_is_evicted_by_those_who_saw_that(remote):
    """All three leave the primary ring together, so nobody has vanished from it."""
    stage = Three()
    deadline = stage.locks.lockers[3].replica.lease.deadline
    veto(stage, True, 1, 2, 3)
    stage.until(lambda: all(not node.view.primary and len(node.view.members) == 3 for node in stage.cluster))
    stage.cluster.crash(3)
    veto(stage, False, 1, 2)
    stage.granted(stage.locks.lock(stage.client(1), b"x"), within=10)
    assert (stage.cluster[3].clock() >= deadline) == remote


def veto(stage, vetoed, *nodes):
    for node in nodes:
        stage.cluster[node].core.veto(vetoed, stage.cluster[node].clock())


def test_a_node_that_catches_up_may_find_a_forced_release_among_what_it_has_missed(remote):
    """The holder's node is absent. With ``answer = "stable"`` the grace period would not cover the name."""
    stage = Three()
    one, two = (stage.locks.lockers[node] for node in (1, 2))
    for service in one, two:
        service.config = replace(service.config, sections={})
    before = two.table.applied
    stage.cluster.network.cut(2, 1)
    stage.locks.lock(stage.client(2), b"missed")
    stage.until(lambda: two.table.applied > before)
    stage.cluster.partition({1}, {2}, {3})
    stage.until(lambda: not (one.last_view.primary or two.last_view.primary))
    assert two.table.applied > one.table.applied == before
    release_by_force(stage, 2)
    stage.cluster.partition({1, 2}, {3})
    stage.until(lambda: one.replica.open and two.replica.open)
    assert one.replica.former_holders.may_hold(b"space\0x")
