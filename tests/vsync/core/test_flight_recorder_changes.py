"""A recording replays although the engine's configuration changes, or the core reads the engine between inputs."""

from __future__ import annotations

from dataclasses import replace

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.vsync.recorders import Recorders, runs
from vsync.core.flight_recorder import CHECKPOINT
from vsync.testing.replay import rerun
from vsync.wire.frames import PacketFlag

TIMERS = {"timing.token_ms": 3000, "timing.lease_ms": 5000, "timing.join_ms": 70, "timing.merge_ms": 330}


def configure(cluster):
    cluster.disturbed()
    cluster[1].request(SESSION, 1, "nodes", "configure", {"settings": TIMERS})
    cluster.run_until(lambda: cluster[2].core.config.timing.join == 70_000, 20, "the new timers")
    cluster.advance(0.5)


def test_a_recording_replays_with_the_timers_that_the_node_had_at_its_beginning():
    recorders = Recorders()
    with SimCluster(n=2, seed=1, core_factory=recorders) as cluster:
        cluster.partition({1}, {2})  # so that timers expire before the nodes have agreed on any settings
        cluster.advance(1)
        cluster.heal()
        cluster.settle()
        configure(cluster)
    assert [run.failure for run in runs(recorders.recordings())] == ["", ""]


def test_a_removed_node_replays_with_its_own_timers_from_a_later_checkpoint():
    """It stores the newest list without using its settings. ``vsync report`` begins at any checkpoint."""
    recorders = Recorders()
    with SimCluster(n=3, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
        cluster.crash(3)
        cluster.advance(3)
        cluster[1].request(SESSION, 2, "nodes", "remove", {"node": 3})
        cluster.advance(1)
        configure(cluster)
        cluster.restart(3)
        engine = cluster[3].core.engine
        cluster.run_until(lambda: engine.record.tells_removal_of(3), 20, "the stored removal")
        cluster.advance(0.5)
        assert engine.timing != engine.node_list.settings.timing
        engine.recorder.checkpoint(engine)
        engine.start_membership_change("a test", engine.now)
        engine.recorder.checkpoint(engine)
    recording = recorders.recordings()[-1]
    starts = [at for at, record in enumerate(recording.records) if record[0] == CHECKPOINT]
    later = replace(recording, records=recording.records[starts[1] :])
    assert rerun(later, "here").checkpoints == 1


def test_a_checkpoint_of_0_4_0_replays_with_the_settings_of_its_node_list():
    """It has no configuration, and the head has that of the time of the dump."""
    recorders = Recorders()
    with SimCluster(n=2, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
        engine = cluster[1].core.engine
        engine.recorder.begin(engine)
        cluster.partition({1}, {2})  # so that the old timers expire
        cluster.advance(2)
        cluster.heal()
        cluster.settle()
        configure(cluster)
    recording = recorders.recordings()[0]
    records = [record[:2] if record[0] == CHECKPOINT else record for record in recording.records]
    assert rerun(replace(recording, records=records), "here").inputs > 10


def test_a_node_that_leaves_with_undelivered_messages_replays():
    recorders = Recorders()
    with SimCluster(n=3, seed=1, core_factory=recorders) as cluster:
        cluster.settle()
        core = cluster[1].core
        ring = core.engine.ring
        cluster[2].send(b"holds back what follows", safe=True)
        cluster[2].send(size=150_000)

        def has_undelivered_piece():
            return ring.aru > ring.delivered and ring.packets[ring.aru].flags & PacketFlag.MORE

        cluster.run_until(has_undelivered_piece, 5, "a piece of the large message")
        now = core.now
        core.leave(now)
        core.engine.leave(now)  # without the wait for the services
        core.fire(now)
        core.recorder.checkpoint(core.engine)
    assert rerun(recorders.recordings()[0], "here").checkpoints == 1
