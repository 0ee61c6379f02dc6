"""What one write costs the ring."""

import pytest

from tests.vsync.core.counted_cores import CountedCores, stored_states
from vsync.store.store import REPAIR_US
from vsync.wire import versions


def frames_of_a_write(nodes, members):
    """Return those until the members have it, and all until the nodes would have asked for reports."""
    cores = CountedCores(nodes, dict.fromkeys(range(1, nodes + 1), stored_states(1, range(1))))
    cores.settle()
    cores.follow(clients := [cores.open(node) for node in range(1, members + 1)])
    cores.write(clients[0], b"first")
    cores.run(2 * REPAIR_US)
    cores.frames.clear()
    cores.pushes, began = [], cores.now
    cores.write(clients[0], b"second")
    cores.until(lambda: len(cores.pushes) == members)
    assert cores.now - began < REPAIR_US // 10
    early = cores.frames.total() - cores.frames["TOKEN"]
    cores.run(3 * REPAIR_US)
    assert len({core.states.store.confirmed for core in cores.cores.values()}) == 1
    return early, cores.frames.total() - cores.frames["TOKEN"]


@pytest.mark.parametrize("nodes", [3, 5, 7])
def test_the_frames_of_a_write_are_linear_in_the_nodes(nodes):
    """Each other node gets the write, reports, and hears the result. The write may also be forwarded."""
    assert frames_of_a_write(nodes, members=nodes)[1] <= 3 * (nodes - 1) + 1


def test_nodes_without_a_member_hear_the_result_later():
    early, late = frames_of_a_write(5, members=1)
    assert (early <= 2 * 4 + 1, late <= 3 * 4 + 1) == (True, True)


def test_beside_the_last_release_each_node_with_a_member_gets_all_reports(monkeypatch):
    monkeypatch.setattr("vsync.services.states.log.RELAYS_CONFIRMATIONS", versions.RELEASE + b"\1")
    assert frames_of_a_write(3, members=3)[1] >= 2 + 3 * 2
