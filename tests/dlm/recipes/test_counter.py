"""Counters: every confirmed change counts, once, until the counter is deleted."""

from __future__ import annotations

import pytest

import dlm
from dlm.recipes.counter import OutcomeUnknown
from tests.dlm.keeping import LEASE_S
from tests.dlm.recipes.facts import ANN, BOB, ROOT, FactStage, names_the_disks
from tests.lab.locks.facts.calls import accept_loss

HUGE = 1 << 70  #: ``count`` cannot carry it, so it is added under the lock


@pytest.fixture
def stage():
    return FactStage()


def add(amount=1, **more):
    return lambda locks: locks.counter("n").add(amount, **more)


def read(locks):
    return locks.counter("n").value


def delete(locks):
    return locks.counter("n").delete(2)


def test_programs_that_run_one_after_the_other_get_1_2_3(stage):
    async def use(locks):
        async with locks.counter("n") as counter:
            return await counter.add()

    assert [stage.once(use, node) for node in (1, 2, 3)] == [1, 2, 3]


@pytest.mark.parametrize("amount", [5, HUGE])
def test_a_counter_continues_after_a_power_cut(stage, amount):
    assert stage.once(add(amount)) == amount
    stage.power_cut(2, 3)
    assert stage.once(add(), 2) == amount + 1


def test_a_deleted_counter_begins_again_and_stays_deleted(stage):
    assert [stage.once(use) for use in (delete, add(5), delete, delete, read)] == [False, 5, True, False, 0]
    stage.power_cut(1, 2, 3)
    assert stage.once(lambda locks: locks.counter("n", start=10).add()) == 11


def test_reading_creates_no_counter(stage):
    assert stage.once(lambda locks: locks.counter("n", start=7).value, uid=ANN) == 7
    assert stage.once(add(), uid=BOB) == 1


@pytest.mark.parametrize("other", [BOB, ROOT])
def test_only_its_owner_uses_a_counter_and_an_operator_may_delete_it(stage, other):
    assert stage.once(add(), uid=ANN) == 1
    for use in add(), add(HUGE), read:
        error = stage.once(use, 2, other)
        assert isinstance(error, dlm.PermissionDenied)
        assert f"user {ANN}" in str(error)
        assert "dlm delete-counter n" in str(error)
    if other == ROOT:
        assert [stage.once(delete, 2), stage.once(add(), 2)] == [True, 1]
    else:
        assert isinstance(stage.once(delete, 2, other), dlm.PermissionDenied)
        assert stage.once(add(), uid=ANN) == 2


def test_the_command_in_the_refusal_has_the_bytes_of_the_name(stage):
    def use(locks):
        return locks.counter(b"n\xff").add()

    assert stage.once(use, uid=ANN) == 1
    assert str(stage.once(use, uid=BOB)).endswith(r"dlm delete-counter $'n\377'")


def test_a_counter_may_be_named_after_a_tooz_group(stage):
    def use(locks):
        return locks.counter("tooz/group/workers").add()

    assert stage.once(use, uid=ANN) == 1
    assert isinstance(stage.once(use, uid=BOB), dlm.PermissionDenied)


def test_after_a_loss_of_most_disks_a_counter_raises_until_that_is_accepted(stage):
    assert stage.once(add()) == 1
    stage.lose_most_copies()
    assert [stage.once(use).code for use in (add(), add(HUGE), read)] == ["outdated"] * 3

    def accept(locks):
        return locks._attempt(accept_loss)

    assert isinstance(stage.once(accept, uid=ANN), dlm.PermissionDenied)
    assert [stage.once(accept), stage.once(accept), stage.once(add())] == [True, False, 2]


@pytest.mark.parametrize("amount", [1, HUGE])
@pytest.mark.long(except_every=2)
def test_without_a_quorum_of_disks_no_call_succeeds_and_each_names_the_nodes(stage, amount):
    assert stage.once(add()) == 1
    stage.hang(2, 3)
    first, seconds = stage.timed(add(amount, timeout=2))
    assert (type(first), first.reason, names_the_disks(first), seconds < 2.5) == (
        OutcomeUnknown,
        "disks",
        True,
        True,
    )
    for use in add(amount, timeout=2), delete:
        error, seconds = stage.timed(use)
        assert (type(error), error.reason, names_the_disks(error)) == (dlm.LockTimeout, "disks", True)
        assert seconds < 3.5
    assert names_the_disks(stage.once(read))
    waiting = stage.begin(program := stage.user(), lambda: add()(program.client))
    stage.cluster.advance(LEASE_S)
    stage.repair()
    assert stage.result(waiting) == amount + 2


def count_until(stage, program, is_over, numbers):
    async def count():
        counter = program.client.counter("n")
        while not is_over:
            numbers.append(await counter.add())
            assert max(numbers) <= await counter.value
            await program.process.sleep(program.rng.randrange(20_000))

    return stage.begin(program, count)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [(1,), (1, 2, 3)], ids=["one", "all"])
@pytest.mark.parametrize("remote", [False, True], ids=["local", "remote"])
def test_a_planned_restart_leaves_no_outcome_unknown(stage, nodes, remote):
    is_over, numbers, programs = [], [], [stage.user(1, remote=remote) for _ in range(4)]
    calls = [count_until(stage, program, is_over, numbers) for program in programs]
    for _ in range(3):
        enough = len(numbers) + 10
        stage.until(lambda enough=enough: len(numbers) > enough or any(call.ended() for call in calls), 30)
        stage.stop_together(*nodes)
        stage.start(*nodes)
    is_over.append(True)
    assert [stage.result(call) for call in calls] == [None] * 4
    assert sorted(numbers) == list(range(1, len(numbers) + 1))


def test_an_addition_whose_node_crashes_is_not_repeated(stage):
    program = stage.user()
    stage.call(program, lambda: add()(program.client))
    stage.hang(2, 3)
    call = stage.begin(program, lambda: add()(program.client))
    stage.cluster.advance(LEASE_S / 2)
    stage.crash(1)
    stage.repair()
    stage.start(1)
    assert type(stage.result(call)) is OutcomeUnknown
    assert stage.once(add()) == 3


def test_callers_return_to_count_after_a_holder_has_made_them_queue(stage):
    holder, is_over, numbers = stage.user(3), [], []
    held = stage.call(holder, lambda: holder.client.acquire("n/counter"))
    calls = [count_until(stage, stage.user(1 + each % 3), is_over, numbers) for each in range(12)]
    stage.cluster.advance(LEASE_S)
    held.value = b"100"
    stage.call(holder, held.release)
    stage.until(lambda: len(numbers) > 60)
    fence = stage.once(lambda locks: locks.show("n/counter")).fence
    stage.until(lambda: len(numbers) > 120)
    assert stage.once(lambda locks: locks.show("n/counter")).fence == fence
    is_over.append(True)
    assert [stage.result(call) for call in calls] == [None] * 12
    assert sorted(numbers) == list(range(101, 101 + len(numbers)))


@pytest.mark.parametrize("amount", [1, HUGE])
def test_an_addition_with_a_timeout_ends_while_the_ring_stands_still(
    channel, locks, impatient, monkeypatch, amount
):
    monkeypatch.setattr("dlm.recipes.pins.TRY_PATIENCE_S", 0.01)
    channel.script["count"] = channel.script["unlock"] = lambda args: channel.PENDING
    channel.script["pin"] = lambda args: {"pinned": True}
    with pytest.raises(dlm.LockLost, match="not known"):
        locks.counter("n").add(amount, timeout=0.01)


@pytest.mark.parametrize("is_told", [False, True])
def test_an_unanswered_addition_is_unknown_unless_the_node_has_said_that_it_adds_no_more(channel, locks, is_told):
    def stop(args):
        if is_told:
            channel.push("counts_ended")
        channel.end("stopped")
        return ConnectionError("stopped")

    channel.script["count"] = stop
    with pytest.raises(dlm.NotConnected) as caught:
        locks.counter("n").add()
    assert isinstance(caught.value, dlm.LockLost) is not is_told


def test_a_daemon_that_ends_just_after_the_grant_has_added_nothing(channel, locks):
    channel.script["lock"] = lambda args: channel.end("killed") or channel.grant(args)
    with pytest.raises(dlm.NotConnected, match="the daemon exited"):
        locks.counter("n").add(HUGE)  # only the lock can add this much
