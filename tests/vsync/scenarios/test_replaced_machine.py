"""A machine whose node id was given to another comes back with its disk. Whole clusters under virtual time."""

from dataclasses import replace

import pytest

from tests.lab.ring.simulator.host import SESSION
from tests.manual.desk import Desk
from tests.mutation import fails_with, reverted
from tests.vsync.scenarios.managed import Cluster
from vsync.ring.membership import node_lists
from vsync.ring.state_record import StateRecord


def replaced_after_an_override(policy="majority"):
    """Node 3 has gone on alone. The successors of the two others have other addresses, and are not there yet."""
    desk = Desk(policy=policy)
    desk.crash(1, 2)
    desk.call(3, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    for node in (1, 2):
        answer = desk.call(3, "nodes", "replace", node=node, addresses=[f"127.0.0.1:800{node}"], votes=0)
        assert "code" not in answer
    return desk


def replaced_and_stopped():
    """Node 3 has been replaced, and its successor is off. Also return the version that admitted the first host."""
    cluster = Cluster(3)
    sim, first_admission = cluster.sim, cluster.sim[3].config._admitted_in
    sim.crash(3)
    sim.advance(1)
    cluster.stores.join(sim[1], 3)
    sim.advance(1)
    cluster.rest()
    sim.crash(3)
    sim.advance(1)
    return cluster, first_admission


def swap_disk(node, disk):
    """Return the former disk. The ring number stays, because the checkers see one machine for each id."""
    former = node.disk
    node.disk = replace(StateRecord.decode(disk), ring_seq=StateRecord.decode(former).ring_seq).encode()
    return former


def is_replaced(node):
    status = node.core.nodes.status()
    return status["outside"] and status["replaced"] and "replaced" in status["remedy"]


@pytest.mark.parametrize("policy", ["majority", "last_man_standing"])
def test_replaced_machines_that_return_one_by_one_form_no_second_primary(policy):
    desk = replaced_after_an_override(policy)
    desk.start(1)
    desk.start(2)
    assert desk.acting() == {(3,)}
    assert is_replaced(desk.sim[1])
    assert is_replaced(desk.sim[2])


def test_a_replaced_machine_remembers_that_behind_a_partition_and_cannot_be_overridden():
    desk = replaced_after_an_override()
    desk.start(1)
    desk.crash(1)
    desk.sim.partition({1, 2}, {3})
    desk.start(1, 2)
    desk.call(1, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert desk.acting() == {(3,)}
    assert is_replaced(desk.sim[1])


def test_with_hand_written_files_the_machine_at_the_listed_address_is_the_successor():
    desk = replaced_after_an_override()
    desk.start(1)
    desk.call(3, "nodes", "set", node=1, addresses=["127.0.0.1:7001"])
    desk.sim.advance(5)
    assert desk.acting() == {(1, 3)}
    assert not StateRecord.decode(desk.sim[1].disk).tells_removal_of(1)


def test_in_a_managed_cluster_a_replaced_disk_stays_out_at_the_address_of_its_successor():
    cluster = Cluster(3)
    sim = cluster.sim
    sim.crash(3)
    old_disk = sim[3].disk
    sim.advance(1)
    cluster.stores.join(sim[1], 3)
    sim.advance(1)
    cluster.rest()
    sim.crash(3)
    sim.advance(1)
    new_disk, view = swap_disk(sim[3], old_disk), sim[1].view.id
    sim.restart(3)
    sim.advance(1)
    assert is_replaced(sim[3])
    assert sim[1].view.id == view
    sim.crash(3)
    swap_disk(sim[3], new_disk)
    sim.restart(3)
    sim.advance(1)
    assert cluster.acts((1, 2, 3))


@fails_with(reverted(node_lists.is_predecessor, " or info.node_list > 0", ""))
def test_a_host_that_was_replaced_before_its_first_start_stays_out_at_the_address_of_its_successor(monkeypatch):
    """The frames that would tell it the newer list are lost, so the members have to refuse it."""
    cluster, first_admission = replaced_and_stopped()
    sim = cluster.sim
    successor, view = sim[3].config, sim[1].view.id
    new_disk = swap_disk(sim[3], StateRecord(0).encode())
    sim[3].config = replace(successor, _admitted_in=first_admission)
    with monkeypatch.context() as patch:
        patch.setattr(node_lists, "on_node_list", lambda *_: None)
        sim.restart(3)
        sim.advance(1)
    assert sim[1].view.id == view
    sim.crash(3)
    swap_disk(sim[3], new_disk)
    sim[3].config = successor
    sim.restart(3)
    sim.advance(1)
    assert cluster.acts((1, 2, 3))


def test_a_host_that_was_replaced_before_its_first_start_learns_that_and_forms_no_further_views():
    cluster, first_admission = replaced_and_stopped()
    sim = cluster.sim
    swap_disk(sim[3], StateRecord(0).encode())
    sim[3].config = replace(sim[3].config, _admitted_in=first_admission)
    sim.restart(3)
    sim.advance(1)
    view = sim[3].view.id
    sim.advance(1)
    assert sim[3].view.id == view
    assert is_replaced(sim[3])


@pytest.mark.parametrize("has_heard_of_removal", [False, True])
@pytest.mark.long(except_every=2)
def test_a_joined_disk_that_is_added_again_after_an_override_completes_the_list(has_heard_of_removal):
    """It ends the override and has no vote yet, so the view is primary only because all nodes are present."""
    cluster = Cluster(3)
    sim = cluster.sim
    listed = sim[1].core.node_list
    sim[2].config = replace(sim[2].config, _admitted_in=listed.added_in(2))

    def call(*request):
        sim.disturbed()
        sim[1].request(SESSION, 7, *request)
        sim.advance(1)

    sim.crash(2)
    sim.crash(3)
    sim.advance(1)
    call("node", "bootstrap", {"override": True})
    call("nodes", "remove", {"node": 3})
    call("nodes", "remove", {"node": 2})
    if has_heard_of_removal:
        sim.restart(2)
        sim.advance(1)
        sim.crash(2)
    cluster.stores._added[2] = sim[1].core.node_list.version + 1  # or the simulator would bring a new host
    call("nodes", "add", {"node": 2, "name": "n2", "addresses": list(listed.peer(2).addresses)})
    sim.restart(2)
    sim.advance(2)
    assert cluster.codes == ["ok"] * 4
    assert cluster.acts((1, 2))
