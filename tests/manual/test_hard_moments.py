"""A policy ends, or a node is removed, and the ring breaks at the worst moment. The simulator's checkers judge."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.simulator.options import LinkOptions
from tests.manual.desk import Desk
from tests.vsync.scenarios.broken_paths import lose_the_next_packet
from vsync.types.views import QuorumConfig

SHARP = LinkOptions(cut_in_flight=True)


def step_until(desk, condition):
    end = desk.sim.scheduler.now + 20_000_000
    while not condition():
        assert desk.sim.scheduler.step(end), "it does not come to that"


def policies(desk):
    return {node.core.node_list.settings.quorum.policy for node in desk.sim}


@pytest.mark.long
def test_last_man_standing_does_not_end_in_a_view_that_the_last_men_can_discard():
    desk = Desk(5, "last_man_standing", links=SHARP)
    desk.crash(1, 2)
    for node in desk.sim:
        node.config = replace(node.config, quorum=QuorumConfig("majority"))
    for node in (3, 4, 5):
        desk.sim.crash(node)
        desk.start(node)
    desk.sim.partition({1, 2, 3}, {4, 5})
    desk.start(1, 2)
    assert desk.acting() == {(4, 5)}
    desk.sim.heal()

    def recovered(node):
        forming = desk.sim[node].core.engine.forming
        return forming is not None and len(forming.ring.members) == 5 and forming.complete_visits > 0

    step_until(desk, lambda: all(map(recovered, (1, 2, 3))))
    assert not recovered(4)
    desk.sim.partition({1, 2, 3}, {4, 5})
    desk.sim.advance(5)
    assert desk.acting() == {(4, 5)}
    desk.sim.heal()
    desk.sim.advance(5)
    assert desk.acting() == {(1, 2, 4, 5)}  # node 3 has broken the ring twice, and is on probation for 8 s
    desk.sim.advance(3)
    assert policies(desk) == {"majority"}


def test_last_man_standing_ends_when_the_last_daemon_is_back():
    desk = Desk(policy="last_man_standing")
    for node in desk.sim:
        node.config = replace(node.config, quorum=QuorumConfig("majority"))
        desk.crash(node.id)
        desk.start(node.id)
    assert policies(desk) == {"majority"}


@pytest.mark.parametrize(("stays", "goes"), [(1, 2), (2, 1)])
def test_the_last_node_keeps_its_locks_if_it_learns_of_the_removal_from_the_removed_one(stays, goes):
    desk = Desk(2, "majority", links=SHARP)
    desk.lock(stays)
    lose_the_next_packet(desk.sim)  # so that its sender applies the change last
    desk.post(stays, "nodes", "remove", node=goes)
    step_until(desk, lambda: desk.sim[goes].core.node_list.version == 2)
    assert desk.sim[stays].core.node_list.version == 1
    desk.sim.partition({1}, {2})
    desk.sim.advance(4)
    desk.sim.heal()
    desk.sim.advance(8)
    assert desk.acting() == {(stays,)}
    assert desk.lock(stays, h=2).get("code") == "again"
