"""An orderly stop does not count as a failure, even if the packet with the goodbye is lost."""

import pytest

from dlm.table.failures import Failures
from tests.lab.locks.workload import LockOptions, LockPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import LinkOptions, Options

IDLE = LockOptions(clients=0, names=1, interval=1_000_000, own=0.0, end=0.0, late=1, modes=())


def started(nodes, **options):
    locks = LockPlugin(1, IDLE)
    cluster = SimCluster(options=Options(nodes=nodes, **options), plugins=[locks])
    for node in cluster:
        node.start()
    cluster.advance(3)
    return cluster, locks.lockers


def test_a_lost_goodbye_is_sent_again():
    cluster, lockers = started(3)
    member_at = {node: locker.table.members[3] for node, locker in lockers.items()}
    send = cluster.network.send

    def send_or_lose(source, target, frame):
        if source != 3 or not member_at[3].said_goodbye:
            send(source, target, frame)

    cluster.network.send = send_or_lose
    cluster[3].leave()
    cluster.run_until(lambda: member_at[3].said_goodbye, 3)
    cluster.advance(0.01)
    assert not member_at[1].said_goodbye
    cluster.network.send = send
    cluster.run_until(lambda: 3 not in lockers[1].table.members, 3)
    assert member_at[1].said_goodbye
    assert member_at[2].said_goodbye


@pytest.mark.parametrize(("nodes", "leaving"), [(1, [1]), (3, [1]), (3, [3]), (3, [1, 2, 3]), (5, [2, 4])], ids=str)
def test_the_wait_for_the_other_members_is_short(nodes, leaving):
    cluster, _ = started(nodes)
    for node in leaving:
        cluster[node].leave()
    cluster.run_until(lambda: not any(cluster[node].up for node in leaving), 0.1)


def test_a_program_that_keeps_sending_does_not_delay_the_stop():
    cluster, _ = started(5, links=LinkOptions(5000, 5000))
    for step in range(70):
        if step == 20:
            cluster[3].leave()
        if cluster[3].up:
            cluster[3].send()
        cluster.advance(0.01)
    assert not cluster[3].up


def test_a_node_that_a_view_admits_again_during_its_stop_repeats_its_goodbye(monkeypatch):
    failed, begin = [], Failures.begin

    def note_failures(self, space, members, *more):
        failed.extend(members)
        return begin(self, space, members, *more)

    monkeypatch.setattr(Failures, "begin", note_failures)
    for gap in (0, 0.001, 0.003):
        cluster, _ = started(5)
        cluster.advance(0.1)
        cluster[4].leave()
        cluster.advance(gap)
        cluster[5].leave()
        cluster.advance(2.5)
    assert not failed
