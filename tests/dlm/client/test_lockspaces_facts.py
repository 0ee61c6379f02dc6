"""Lockspaces are on a quorum of disks."""

import pytest

import dlm
from tests.dlm.keeping import LEASE_S
from tests.dlm.recipes.facts import ANN, BOB, FactStage, names_the_disks
from vsync.store.copies import Copy


@pytest.fixture
def stage():
    return FactStage()


def test_a_private_lockspace_keeps_its_owner_and_options_after_a_power_cut(stage):
    made = stage.once(lambda locks: locks.create_space("s", permissions=0o600, lock_delay=3), uid=ANN)
    stage.power_cut(2, 3)
    assert isinstance(stage.once(lambda locks: locks.space("s"), 2, BOB), dlm.PermissionDenied)
    found = {each.name: each for each in stage.once(lambda locks: locks.spaces(), 2)}["s"]
    assert (found.uid, found.permissions, found.lock_delay_ms) == (made.uid, 0o600, 3000)


def test_a_refused_release_mentions_counters_although_nobody_holds_a_lock(stage):
    program = stage.user()
    space = stage.open(program, "s")
    assert stage.call(program, lambda: space.counter("n").add()) == 1
    error = stage.once(lambda locks: locks.release_space("s"))
    assert isinstance(error, dlm.SpaceBusy)
    assert "counters" in str(error)


@pytest.mark.parametrize(
    "use",
    [
        lambda locks: locks.acquire("x", no_quorum="fail"),
        lambda locks: locks.space("s", no_quorum="fail"),
        lambda locks: locks.release_space("s"),
    ],
)
def test_a_call_that_waits_for_no_quorum_does_not_wait_for_copies_either(stage, use):
    stage.once(lambda locks: locks.create_space("s"))
    stage.crash(1, 2, 3)
    stage.cluster[2].copies["facts"] = Copy(is_new=False)
    for node in 1, 2:
        stage.cluster.restart(node)
    stage.until(lambda: stage.cluster[1].core.stores["facts"].waits_for_copies, 30)
    program = stage.user()
    error = stage.result(stage.begin(program, lambda: use(program.client)))
    assert isinstance(error, dlm.NoQuorum)
    assert "too few members have a copy" in str(error)


def test_such_calls_end_when_the_only_node_with_the_table_fails_during_its_transfer(stage):
    stage.crash(2, 3)
    stage.delay_messages(1)
    for node in 2, 3:
        stage.cluster[node].copies["facts"] = Copy(is_new=False)
        stage.cluster.restart(node)
    stage.cluster.advance(3 * LEASE_S)
    one, other = stage.user(2), stage.user(2)
    calls = [
        stage.begin(one, lambda: one.client.acquire("x", no_quorum="fail")),
        stage.begin(other, lambda: other.client.space("s", no_quorum="fail")),
    ]
    stage.cluster.advance(LEASE_S / 4)
    assert not any(call.ended() for call in calls)
    stage.crash(1)
    assert [type(stage.result(call)) for call in calls] == [dlm.NoQuorum] * 2


def test_after_a_power_cut_a_lockspace_with_recovery_is_blocked_until_that_is_reported(stage):
    stage.once(lambda locks: locks.create_space("s", recovery=True))
    stage.power_cut(1, 2, 3)
    program = stage.user()
    space = stage.open(program, "s")
    call = stage.begin(program, lambda: space.acquire("x"))
    for _ in range(3):
        recovery = stage.call(program, space.next_recovery)
        assert (recovery.names, call.ended()) == (None, False)
        assert {each.names for each in stage.call(program, space.failures)} == {None}
        assert stage.call(program, lambda what=recovery: space.recovered(what)) is None
    assert stage.result(call).valid


@pytest.mark.parametrize(
    "change",
    [
        lambda locks: locks.create_space("new"),
        lambda locks: locks.space("new"),
        lambda locks: locks.set_space("s", lock_delay=1),
        lambda locks: locks.release_space("s"),
    ],
    ids=["create", "first use", "set", "release"],
)
@pytest.mark.long(except_every=3)
def test_without_a_quorum_of_disks_a_change_raises_and_names_the_nodes(stage, change):
    stage.once(lambda locks: locks.create_space("s"))
    stage.hang(2, 3)
    error = stage.once(change)
    assert (isinstance(error, dlm.NotConnected), names_the_disks(error)) == (True, True)


def test_the_first_use_of_a_clients_lockspace_obeys_the_timeout_and_an_old_one_needs_no_disk(stage):
    def in_space(name, use):
        def call(locks):
            locks._space = name
            return use(locks)

        return call

    def lock(locks):
        return locks.acquire("x", timeout=2)

    stage.once(lambda locks: locks.create_space("old"))
    stage.hang(2, 3)
    error, seconds = stage.timed(in_space("new", lock))
    assert (type(error), error.reason, names_the_disks(error), seconds < 3.5) == (
        dlm.LockTimeout,
        "disks",
        True,
        True,
    )
    assert names_the_disks(stage.once(in_space("new", lambda locks: locks.ls())))
    assert stage.timed(in_space("old", lock))[0].valid
