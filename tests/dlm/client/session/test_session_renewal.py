"""Remote holders and waiters rest, stay through a stall of their node, and leave it only for a better one."""

import pytest

import dlm
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage


def waiter(stage, call=lambda client: client.acquire("r")):
    program = stage.program(1, remote=True)
    return program, stage.begin(program, lambda: call(program.client))


def renewals(stage, program, leases=6):
    """Return how often the program renews its lease in so many leases."""
    seen = []
    program.channel.renewed.listeners.add(lambda: seen.append(program.channel.pace.answer.asked))
    stage.cluster.advance(leases * LEASE_S)
    return len(set(seen))


def wait_until_late_in_a_rest(stage, program):
    stage.cluster.advance(2 * LEASE_S)
    pace = program.channel.pace
    stage.until(lambda: program.clock() - pace.asked < pace.interval)
    stage.cluster.advance(LEASE_S / 2 - (program.clock() - pace.asked) / 1e6)


def interrupt_until_the_lease_expires(stage, program):
    """Cut the cable of a program that rests, right after a renewal. Its session outlasts that."""
    stage.cluster.advance(2 * LEASE_S)
    pace = program.channel.pace
    stage.until(lambda: program.clock() - pace.answer.asked < pace.interval)
    program.channel.cut = True
    stage.until(lambda: program.client.state == "suspended")


def pause(stage, nodes, leases):
    for node in nodes:
        stage.cluster[node].pause()
        stage.cluster.scheduler.after(int(leases * LEASE_S * 1e6), stage.cluster[node].resume)


def isolate(stage, node):
    stage.cluster.network.drop = lambda src, dst, frame: (src == node) != (dst == node)


@pytest.mark.parametrize(("keep", "rests"), [(None, True), (True, True), (False, False), (LEASE_S, False)])
def test_a_holder_rests_if_its_lock_is_kept_for_long_enough(keep, rests):
    stage = KeepStage()
    holder, _ = stage.holder(keep=keep)
    stage.cluster.advance(2 * LEASE_S)
    assert renewals(stage, holder) in (range(9, 11) if rests else range(47, 50))
    assert holder.client.state == "open"


@pytest.mark.parametrize("keep_s", [0, KEEP_S])
def test_a_waiter_rests_until_its_grant(keep_s):
    stage = KeepStage(keep_s=keep_s)
    first, held = stage.holder(remote=False, keep=False, node=2)
    program, call = waiter(stage, lambda client: client.acquire("r", keep=False))
    stage.cluster.advance(2 * LEASE_S)
    assert renewals(stage, program) <= 10
    stage.call(first, held.release)
    assert stage.result(call).valid
    assert renewals(stage, program) >= 47


def test_a_resting_keeper_reports_each_new_lease():
    """``dlm run`` relies on these polls to tell its guard how long the lock is valid."""
    stage, polls = KeepStage(), []
    holder, _ = stage.holder()
    stage.cluster.advance(2 * LEASE_S)
    holder.client._connection.keeper.after_look = lambda: polls.append(1)
    assert renewals(stage, holder) == len(polls)


def test_a_resting_keeper_lets_a_lock_become_persistent_when_the_lease_is_back():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    interrupt_until_the_lease_expires(stage, holder)
    call = stage.begin(holder, lambda: held.convert("EX", timeout=2 * LEASE_S, flags=dlm.Flag.PERSISTENT))
    stage.cluster.advance(LEASE_S / 8)
    holder.channel.mend()
    assert stage.result(call) is None
    assert (held.valid, held.kept) == (True, False)


def test_a_brief_interruption_is_not_reported_to_a_holder_that_watches_its_state():
    stage, states = KeepStage(), []
    holder, _ = stage.holder()
    holder.client.on_state(lambda state, _: states.append(state))
    wait_until_late_in_a_rest(stage, holder)
    holder.channel.cut = True
    stage.cluster.advance(0.6 * LEASE_S)
    assert holder.client.state == "open"
    holder.channel.mend()
    stage.cluster.advance(LEASE_S)
    assert states == ["open"]


def test_a_waiter_that_cannot_reconnect_survives_an_interruption_of_almost_the_timeout():
    stage = KeepStage()
    first, held = stage.holder(remote=False, keep=False, node=2)
    program = stage.program(1, remote=True)
    program.client._connection.reconnect = program.client._connection.moves = False
    call = stage.begin(program, lambda: program.client.acquire("r"))
    wait_until_late_in_a_rest(stage, program)
    program.channel.cut = True
    stage.cluster.advance(1.7 * LEASE_S)
    program.channel.mend()
    stage.call(first, held.release)
    assert isinstance(stage.result(call), dlm.AsyncHeld)


@pytest.mark.parametrize(
    "acquire",
    [lambda client: client.acquire("r"), lambda client: client.acquire_all("r", "s")],
    ids=["one", "several"],
)
def test_a_waiter_gets_its_lock_with_a_new_lease(acquire):
    stage = KeepStage()
    first, held = stage.holder(remote=False, keep=False, node=2)

    async def lease_at_return(client):
        return (await acquire(client))._lease_rest_s()

    program, call = waiter(stage, lease_at_return)
    wait_until_late_in_a_rest(stage, program)
    stage.call(first, held.release)
    assert stage.result(call) > LEASE_S / 2


def test_a_waiter_that_has_rested_survives_a_stall_right_after_its_grant():
    stage = KeepStage()
    first, held = stage.holder(remote=False, keep=False, node=2)
    program, call = waiter(stage)
    wait_until_late_in_a_rest(stage, program)
    stage.begin(first, held.release)
    stage.until(call.ended)
    program.stop(int(3 * LEASE_S * 1e6))
    stage.cluster.advance(3.1 * LEASE_S)
    stage.outlives(call.result, stage.waiter(), at=1)


def test_a_waiter_that_dies_during_its_rest_gets_no_kept_lock():
    stage = KeepStage()
    first, held = stage.holder(remote=False, keep=False, node=2)
    program, _ = waiter(stage)
    wait_until_late_in_a_rest(stage, program)
    program.stop(FOREVER)
    stage.call(first, held.release)
    stage.until(stage.waiter().ended, 2 * LEASE_S)


def test_a_resting_holder_survives_a_partition_of_almost_the_keep_time():
    stage = KeepStage()
    holder, held = stage.holder()
    wait_until_late_in_a_rest(stage, holder)
    holder.cut_off()
    stage.cluster.advance(KEEP_S - LEASE_S / 2)
    assert held._lease_rest_s() >= LEASE_S / 2
    holder.goes_to = 2
    stage.outlives(held, stage.waiter(), at=2)


@pytest.mark.parametrize("stalled", [(1, 2), (2, 3)], ids=["own node", "other nodes"])
def test_holders_and_candidates_retain_their_sessions_while_a_majority_stalls(stalled):
    stage = KeepStage()
    holder, held = stage.holder()
    programs = [holder, waiter(stage)[0]]
    leader = stage.program(1, remote=True)
    term = stage.call(leader, leader.client.election("chair").campaign)
    programs += [leader, waiter(stage, lambda client: client.election("chair").campaign())[0]]
    stage.cluster.advance(2 * LEASE_S)
    sessions = [program.client._connection.session for program in programs]
    for program in programs:
        program.goes_to = 3 if 1 in stalled else 1  # it answers, but has no lease
    pause(stage, stalled, 3)
    stage.cluster.advance(2 * KEEP_S)
    assert stage.programs.met["searched for a better node"]
    assert [session.closed for session in sessions] == [None] * 4
    assert (held.valid, term.valid) == (True, True)


@pytest.mark.parametrize("fault", ["hangs", "minority", "cable"])
@pytest.mark.long(except_every=3)
def test_a_resting_holder_and_a_waiter_leave_a_failed_node(fault):
    stage = KeepStage()
    holder, held = stage.holder()
    program, call = waiter(stage)
    wait_until_late_in_a_rest(stage, holder)
    for each in (holder, program):
        each.goes_to, each.channel.cut = 2, fault == "cable"
    if fault == "hangs":
        pause(stage, [1], 100)
    if fault == "minority":
        isolate(stage, 1)
    stage.cluster.advance(4 * LEASE_S)
    assert [each.client._connection.session.channel.welcome["node"]["id"] for each in (holder, program)] == [2, 2]
    stage.outlives(held, call, at=2)
    stage.call(holder, held.release)
    assert stage.result(call).valid


def test_a_holder_does_not_leave_a_draining_node_for_one_without_a_lease():
    stage = KeepStage()
    holder, held = stage.holder()
    session = holder.client._connection.session
    isolate(stage, 2)
    stage.cluster.advance(2 * LEASE_S)
    stage.call(holder, lambda: session.call("drain", {"on": True}))
    holder.goes_to = 2
    assert isinstance(stage.call(holder, lambda: holder.client.acquire("s", timeout=LEASE_S)), dlm.DLMError)
    assert (session.closed, held.valid) == (None, True)


def test_a_waiter_that_reaches_no_node_is_told_so():
    stage = KeepStage()
    stage.holder(node=2)
    program, call = waiter(stage)
    program.client._connection.patience = 0
    stage.cluster.advance(LEASE_S)
    program.cut_off()
    stage.until(call.ended, KEEP_S + 2 * LEASE_S)
    assert isinstance(call.result, dlm.NotConnected)
