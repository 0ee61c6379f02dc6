"""An empty table yields to a surviving copy until it could first grant, and never afterwards (M22)."""

import pytest

import dlm
from dlm.table.copies import provisional
from dlm.table.copies.lease import Lease
from dlm.table.copies.table_copy import ProvisionalTable
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.ring.mutants import FIRST
from tests.lab.ring.simulator.former_release import FormerCore
from tests.mutation import fails_with, reverted
from vsync.store.store import Store

NEVER_YIELDS = reverted(provisional.may_yield, FIRST, "return False")


@pytest.fixture
def without_store(monkeypatch):
    """Nothing but these rules protects the facts then."""
    monkeypatch.setattr(Store, "aside", lambda store: {})


class Job:
    """A periodic job whose period never ends."""

    def __init__(self, stage):
        self._stage = stage

    def runs(self, node):
        async def job(held):
            pass

        program = self._stage.program(node)
        once_per = program.client.once_per
        return self._stage.call(program, lambda: once_per("nightly", 1, job, timeout=10, clock=lambda: 7))


def lockers(stage, *nodes):
    return [stage.locks.lockers[node] for node in nodes]


def until_together(stage, *nodes):
    def are_together():
        replicas = [locker.replica for locker in lockers(stage, *nodes)]
        return all(each.open and each.primary.nodes == nodes for each in replicas)

    stage.until(are_together)


def start_empty(stage, *survivors):
    """Cut off the last nodes, which retain the table, and let all others crash and start."""
    others = [node.id for node in stage.cluster if node.id not in survivors]
    stage.crash(*others)
    stage.cluster.partition(others, survivors)
    stage.start(*others)
    assert stage.origin(1) == "not_saved"


def heal(stage):
    stage.cluster.heal()
    until_together(stage, *stage.cluster.nodes)


def spaces(stage, node):
    return {space.name: space.options.lock_delay_ms for space in stage.locks.lockers[node].table.spaces}


@fails_with(NEVER_YIELDS)
@pytest.mark.usefixtures("without_store")
def test_job_records_survive_a_stall_of_the_only_node_that_has_loaded_the_table():
    stage = KeepStage()
    assert Job(stage).runs(1)
    for node in (1, 2, 3):
        stage.stop(node)
    stage.cluster.restart(1)
    stage.start_loading(3)
    stage.until(lambda: stage.locks.lockers[1].replica.joiner)
    stage.cluster[3].pause()
    stage.start(2)
    assert stage.origin(2) == "outdated"
    stage.cluster[3].resume()
    until_together(stage, 1, 2, 3)
    assert Job(stage).runs(1) is False


@fails_with(NEVER_YIELDS)
@pytest.mark.parametrize("after_s", [0, KEEP_S + LEASE_S / 2])
def test_a_holder_beside_the_surviving_table_retains_its_lock(after_s):
    stage = KeepStage()
    _, held = stage.holder(remote=False, keep=False, node=3)
    start_empty(stage, 3)
    waiter = stage.waiter(node=1)
    stage.cluster.advance(max(after_s - LEASE_S / 4, 0))
    heal(stage)
    stage.cluster.advance(KEEP_S + 2 * LEASE_S)
    assert held.valid
    assert not waiter.ended()
    stage.call(waiter.program, held.release)
    stage.takes_over(waiter, held)


@fails_with(NEVER_YIELDS)
def test_an_empty_table_yields_to_a_saved_one():
    stage = KeepStage()
    assert Job(stage).runs(1)
    stage.stop_together(1, 2, 3)
    for node in (1, 2):
        stage.cluster[node].saved = {}
    stage.start(1, 2)
    stage.cluster[1].reform()
    stage.cluster.advance(LEASE_S)
    stage.start(3)
    assert stage.origin(1) == "saved"
    assert Job(stage).runs(1) is False


@fails_with(reverted(ProvisionalTable.report, " or is_over", ""), raises=(AssertionError, TimeoutError))
def test_the_first_grant_comes_on_time_and_the_table_then_never_yields():
    stage = KeepStage()
    _, held = stage.holder(remote=False, keep=False, node=3)
    start_empty(stage, 3)
    began, waiter = stage.cluster.now, stage.waiter(node=1)
    new = stage.takes_over(waiter, held)
    assert waiter.ended_at - began < KEEP_S + 1.5 * LEASE_S
    heal(stage)
    stage.cluster.advance(2 * LEASE_S)
    assert new.valid
    assert not held.valid


@fails_with(reverted(Lease.limit_to, FIRST, "return"))
def test_a_member_grants_nothing_while_another_one_may_still_yield():
    """Node 2 has a slow clock, and meets the surviving table when the wait of node 1 is just over."""
    stage = KeepStage()
    stage.holder(remote=False, keep=False, node=3)
    start_empty(stage, 3)
    first, second = lockers(stage, 1, 2)
    second.replica.provisional._until = second.replica.provisional.reform_at = 1 << 60
    waiter = stage.waiter(node=1)
    stage.cluster.advance((first.replica.provisional.reform_at - stage.cluster[1].clock()) / 1e6 - LEASE_S / 8)
    stage.cluster.partition([1], [2, 3])
    until_together(stage, 2, 3)
    assert stage.origin(2) == "running"
    assert not waiter.ended()


@fails_with(reverted(provisional.newest_table_view, "max(map(", "min(map("))
def test_a_member_that_missed_the_end_of_the_wait_does_not_bring_the_old_table_back():
    """Node 3 still takes the empty table for provisional, but nodes 1, 2 and 4 have granted a lock from it."""
    stage = KeepStage(nodes=5)
    start_empty(stage, 5)
    stage.locks.lockers[3].replica.provisional._until = 1 << 60
    stage.cluster.partition([1, 2, 4], [3], [5])
    stage.until(lambda: not any(each.replica.provisional.state for each in lockers(stage, 1, 2, 4)))
    assert Job(stage).runs(1)
    stage.cluster.partition([1, 2], [3, 4, 5])
    until_together(stage, 3, 4, 5)
    assert Job(stage).runs(5) is False


def test_a_member_that_has_restarted_cannot_prove_that_nothing_was_granted():
    stage = KeepStage()
    _, held = stage.holder(remote=False, keep=False, node=3)
    start_empty(stage, 3)
    new = stage.takes_over(stage.waiter(node=1), held)
    stage.crash(1, 2)
    stage.cluster.heal()
    stage.start(2)
    until_together(stage, 2, 3)
    stage.cluster.advance(2 * LEASE_S)
    assert not held.valid
    assert stage.result(stage.waiter(node=3)).fence > new.fence


@fails_with(reverted(ProvisionalTable.holds_back, FIRST, "return False"))
@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.usefixtures("without_store")
def test_no_confirmed_change_of_a_lockspace_is_undone(returns):
    stage = KeepStage()
    start_empty(stage, 3)
    one, two = stage.program(1), stage.program(2)
    created = stage.begin(one, lambda: one.client.create_space("billing", lock_delay=0.25))
    changed = stage.begin(two, lambda: two.client.set_space("default", lock_delay=0.5))
    stage.cluster.advance(LEASE_S)
    assert not created.ended()
    assert not changed.ended()
    if returns:
        heal(stage)
    stage.until(lambda: created.ended() and changed.ended())
    stage.cluster.advance(LEASE_S)
    assert [isinstance(call.result, dlm.DLMError) for call in (created, changed)] == [returns, returns]
    assert spaces(stage, 2) == ({"default": 0} if returns else {"default": 500, "billing": 250})


def test_the_table_is_final_as_soon_as_no_node_is_absent():
    stage = KeepStage()
    stage.crash(1, 2, 3)
    stage.start(1, 2)
    stage.start(3)
    program, began = stage.program(1), stage.cluster.now
    stage.call(program, lambda: program.client.create_space("billing"))
    assert stage.cluster.now - began < LEASE_S


@pytest.mark.parametrize("former", [1, 3])
def test_no_table_yields_in_a_view_with_a_member_that_does_not_announce_the_rule(former, monkeypatch):
    monkeypatch.setattr(FormerCore, "commit_keys", FormerCore.commit_keys - {provisional.PROVISIONAL_ASIDE})
    stage = KeepStage()
    stage.cluster[former].former = True
    stage.stop(former)
    stage.start(former)
    _, held = stage.holder(remote=False, keep=False, node=3)
    start_empty(stage, 3)
    heal(stage)
    stage.takes_over(stage.waiter(node=1), held)


def resume(stage, secret, space="default"):
    """Send RESUME to node 1, after opening the lockspace as the library does."""
    program = stage.program(1, remote=True)

    async def flow():
        client = await program.client.space(space, create=False)
        return await client._call("resume", {"space": space, "name": b"r", "h": 100, "secret": secret, "move": 1})

    return stage.begin(program, flow)


def test_resume_at_an_empty_table_succeeds_if_the_old_table_continues():
    stage = KeepStage()
    stage.call(program := stage.program(2), lambda: program.client.create_space("billing"))
    holders = {space: stage.holder(space=space) for space in ("default", "billing")}
    for holder, _ in holders.values():
        holder.cut_off()
    start_empty(stage, 3)
    calls = [resume(stage, held._record.kept.secret, space) for space, (_, held) in holders.items()]
    stage.cluster.advance(LEASE_S)
    assert not any(call.ended() for call in calls)
    heal(stage)
    assert [stage.result(call)["fence"] for call in calls] == [held.fence for _, held in holders.values()]


def test_resume_is_refused_when_the_empty_table_has_become_final():
    stage = KeepStage()
    start_empty(stage, 3)
    call = resume(stage, bytes(16))
    stage.cluster.advance(LEASE_S)
    stage.cluster[2].reform()
    stage.cluster.advance(LEASE_S)
    assert not call.ended()
    assert isinstance(stage.result(call), dlm.NotHeld)
