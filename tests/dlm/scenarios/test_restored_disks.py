"""Machines go back to a snapshot. The manual forbids that, but fencing tokens follow the clock."""

from copy import deepcopy

import pytest

from tests.manual.desk import Desk
from tests.mutation import fails_with, reverted
from vsync.ring.membership import commit
from vsync.ring.membership.admission import HIGHEST_LEAP


def restart_all(desk):
    desk.crash(*desk.sim.nodes)
    desk.start(*desk.sim.nodes)
    desk.sim.advance(20)


@fails_with(reverted(commit.next_ring_seq, "max(seq, e.start_seq)", "seq"))
@pytest.mark.parametrize("nodes", [1, 3])
def test_fences_rise_after_all_disks_were_restored(nodes, monkeypatch):
    monkeypatch.setattr("tests.lab.ring.quorum_rules.QuorumRules._link", lambda self, primary: None)
    desk = Desk(nodes, "majority")
    snapshots = {node: deepcopy((node.disk, node.copies, node.blocks)) for node in desk.sim}
    for _ in range(2):
        restart_all(desk)
    before = desk.lock(1)["fence"]
    desk.crash(*desk.sim.nodes)
    for node, snapshot in snapshots.items():
        node.disk, node.copies, node.blocks = snapshot
    restart_all(desk)
    assert desk.lock(1)["fence"] > before


def test_a_clock_far_in_the_future_does_not_use_up_the_ring_numbers():
    desk = Desk(1, "majority")
    before = desk.sim[1].view.id.seq
    desk.sim[1].wall_clock = lambda: HIGHEST_LEAP + 1
    restart_all(desk)
    assert before < desk.sim[1].view.id.seq < before + 10
