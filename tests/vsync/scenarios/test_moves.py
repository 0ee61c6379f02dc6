"""Nodes get new addresses in the simulator."""

from dataclasses import replace

import pytest

from tests.effort import FRESH_SEED, effort
from tests.lab.ring.faults.moves import RID, AddressChanges
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import draw, quiet, scaled
from tests.lab.ring.simulator.run import run
from vsync.ring.state_record import PendingView, StateRecord

NEW = ("127.0.0.1:9003",)


def move_third_node(is_running=False):
    """Return the reply to the command, and the record of the second node."""
    operator = AddressChanges(1, 10**12)
    sim = SimCluster(options=quiet(1, 3, scaled(0.1)), plugins=(operator,))
    with sim:
        sim.settle()
        if not is_running:
            sim.crash(3)
            sim.settle()
        before = sim[1].core.node_list
        args = {"after": before.digest, "addresses": list(before.moved({3: NEW}).addresses)}
        sim[1].request(SESSION, RID, "nodes", "move", args)
        sim.run_until(lambda: operator.outcomes, 10)
        return *operator.outcomes, StateRecord.decode(sim[2].disk)


def test_the_members_move_an_absent_node_and_it_stays_the_same_machine():
    reply, record = move_third_node()
    assert (reply, record.node_list.peer(3).addresses, record.node_list.added_in(3)) == ("ordered", NEW, 0)


def test_a_member_is_not_moved():
    assert move_third_node(is_running=True)[0] == "invalid"


def test_rewriting_a_record_changes_the_addresses_of_pending_views_too_and_nothing_else():
    _, record = move_third_node()
    record = replace(record, pending_views=(PendingView(record.last_primary, 1, (), True, record.node_list),))
    moved = record.moved({3: ("c:1", "further-link:1"), 4: ("unknown-node:1",)})
    assert moved.node_list.peer(3).addresses == moved.pending_views[0].node_list.peer(3).addresses == ("c:1",)
    assert moved.moved({3: NEW}) == record


def run_with_moves(seed):
    options = draw(seed, 2 + seed % 4)
    options = replace(options, nodes_interval=0, key_store_interval=0, upgrade=0, lost_disk=0.0, foreign=0)
    operator = AddressChanges(seed, 2 * options.timing.token)
    result = run(options, [operator])
    assert result.violation is None, f"run_with_moves({seed}): {result.violation}"
    return operator.outcomes


@pytest.mark.long
def test_moves_among_all_faults_keep_one_chain_of_primary_views():
    outcomes = [run_with_moves(FRESH_SEED + number) for number in range(effort(16, 200))]
    assert any(each["rewritten"] for each in outcomes)
