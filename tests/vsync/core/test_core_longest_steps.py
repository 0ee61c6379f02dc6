"""No service keeps the token waiting, whatever one user does within the quotas.

A step is one input of a core, and its work is counted in lines of Python. A daemon with 100 millicores runs about a
million of them within the token's timeout.
"""

import pytest

from tests.vsync.core.counted_cores import GENERATION, CountedCores, stored_states
from vsync.types.limits import STATE_SETTINGS

MOST_LINES = 300_000
STATES = STATE_SETTINGS["user_states"]
BLOCKS = 380  #: of a small state that is written often
LARGEST_LOG = 2 * STATE_SETTINGS["state_mb"] * 64  #: blocks


def started(*disks):
    cores = CountedCores(3, dict(enumerate(disks, 1)))
    cores.settle()
    return cores


def leave_and_return(cores):
    for cut_off in {3}, set():
        cores.cut_off = cut_off
        cores.settle()


def node_returns_to_often_written_states(part):
    states = STATES // part
    old, new = stored_states(states, range(BLOCKS), position=5), stored_states(states, range(2, BLOCKS + 2))
    cores = CountedCores(3, {1: new, 2: new, 3: old})
    cores.is_counting = True
    cores.settle()
    assert cores.cores[3].states.log.copy.rows() == cores.cores[1].states.log.copy.rows()
    return cores


def view_changes_while_a_node_lacks_all_blocks(part):
    states = STATES // part
    old, new = stored_states(states, range(40), position=5), stored_states(states, range(40, 80))
    cores = CountedCores(3, {1: new, 2: new, 3: old})
    cores.is_counting, log = True, cores.cores[3].states.log
    cores.until(lambda: log.is_current)
    cores.cut_off = {3}
    cores.until(lambda: log.view is None)
    assert log.copy.stamp == old.stamp
    return cores


def largest_state_is_deleted(part):
    cores = started(*[stored_states(1, range(LARGEST_LOG // part))] * 3)
    cores.is_counting = True
    assert cores.call(cores.open(1), "states", "delete", group="s0", generation=GENERATION) == {"existed": True}
    return cores


def large_write_reaches_many_members(part):
    cores = started(*[stored_states(1, range(1))] * 3)
    members = [cores.open(2) for _ in range(400 // part)]
    cores.follow(members)
    cores.is_counting, cores.pushes = True, []
    cores.write(members[0], bytes(1_000_000))
    assert sum(push.kind == "entry" for _, push in cores.pushes) == len(members)
    leave_and_return(cores)
    return cores


def states_are_listed(part):
    cores = started(*[stored_states(STATES // part, range(1))] * 3)
    cores.is_counting, client = True, cores.open(1)
    assert len(cores.call(client, "states", "ls")["states"]) == STATES // part
    assert cores.call(client, "node", "status")["services"]["states"]["count"] == STATES // part
    return cores


def program_is_in_many_groups(part):
    cores = started()
    client = cores.open(3)
    for first in range(0, 20_000 // part, 200):
        cores.results([cores.post(client, "group", "join", group=f"g{n}") for n in range(first, first + 200)])
    cores.is_counting = True
    leave_and_return(cores)
    cores.close(client)
    cores.run(500_000)
    assert not cores.cores[1].groups.table.groups
    return cores


def node_returns_to_many_counters_and_locks(part):
    cores = started()
    client = cores.open(1)
    for first in range(1, 100_000 // part, 200):
        numbers = range(first, first + 200)
        rids = [cores.post(client, "dlm", "count", name=b"%d/counter" % n, amount=1) for n in numbers]
        cores.results(rids + [cores.post(client, "dlm", "lock", h=n, name=b"l%d" % n, mode=5) for n in numbers])
    cores.is_counting = True
    leave_and_return(cores)
    assert cores.call(cores.open(3), "dlm", "count", name=b"1/counter", amount=1) == {"value": b"2"}
    return cores


def operator_asks_for_the_nodes(part):
    cores = started()
    cores.is_counting = True
    assert len(cores.call(cores.open(1, uid=0), "nodes", "ls")["nodes"]) == 3
    return cores


EVENTS = {
    node_returns_to_often_written_states: "states",
    view_changes_while_a_node_lacks_all_blocks: "states",
    largest_state_is_deleted: "states",
    large_write_reaches_many_members: "states",
    states_are_listed: "node",
    program_is_in_many_groups: "group",
    node_returns_to_many_counters_and_locks: "dlm",
    operator_asks_for_the_nodes: "nodes",
}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("event", EVENTS)
def test_the_longest_step_at_the_quotas(event):
    cores = event(part=1)
    assert cores.longest < MOST_LINES, cores.longest_step


def test_every_service_has_an_event():
    assert set(EVENTS.values()) == set(CountedCores(1).cores[1].by_name)
