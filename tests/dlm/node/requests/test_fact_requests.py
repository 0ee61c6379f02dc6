"""Pins keep the record of a periodic job. The real client in the simulator."""

from collections import Counter

import pytest

import dlm
from dlm.node import facts
from dlm.node.requests import verbs
from dlm.table.grants.lock import PIN
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.swarm.run import run_seed


def begin(stage, program, period=0, name="r", work_s=0.001, **more):
    async def job(held):
        await program.process.sleep(round(work_s * 1e6))

    return stage.begin(program, lambda: program.client.once_per(name, 60, job, clock=lambda: 60 * period, **more))


def runs(stage, node, period=0, name="r", remote=False, uid=0):
    program = stage.program(node, remote)
    program.uid = uid
    result = stage.result(begin(stage, program, period, name))
    stage.call(program, program.client.close)
    return result


@pytest.mark.parametrize("how", ["stop", "crash"])
@pytest.mark.parametrize("keep_s", [0, KEEP_S])
@pytest.mark.long(except_every=3)
def test_the_record_survives_a_restart_of_each_node_without_any_client(how, keep_s):
    stage = KeepStage(keep_s=keep_s)
    assert runs(stage, 1) is True
    for node in (1, 2, 3):
        getattr(stage, how)(node)
        stage.start(node)
    assert [runs(stage, node) for node in (1, 2, 3)] == [False] * 3
    assert runs(stage, 2, period=1) is True


def test_a_crash_of_all_nodes_does_not_repeat_the_period():
    stage = KeepStage()
    assert runs(stage, 1) is True
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    assert [runs(stage, node) for node in (1, 2, 3)] == [False] * 3


def test_after_a_crash_a_waiter_takes_over_and_the_previous_record_still_counts():
    stage = KeepStage()
    assert runs(stage, 1) is True
    calls = []
    for node, period, work_s in ((1, 1, 50), (2, 0, 0.001), (3, 1, 0.001)):
        calls.append(begin(stage, stage.program(node), period, work_s=work_s))
        stage.cluster.advance(LEASE_S / 4)
    stage.crash(1)
    assert [stage.result(call) for call in calls[1:]] == [False, True]


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.long(except_every=2)
def test_a_job_that_finishes_while_its_daemon_restarts_is_recorded(remote):
    stage = KeepStage()
    first = begin(stage, stage.program(1, remote), work_s=2 * LEASE_S)
    stage.cluster.advance(LEASE_S / 4)
    second = begin(stage, stage.program(2))
    stage.stop(1)
    stage.cluster.advance(2 * LEASE_S)
    stage.start(1)
    assert [stage.result(first), stage.result(second)] == [True, False]


def test_only_the_local_and_remote_clients_of_one_user_share_a_record():
    stage = KeepStage()
    for period in range(2):
        assert [runs(stage, node, period, uid=1000, remote=node == 2) for node in (1, 2, 3)] == [True, False, False]
    for uid in (0, 1001):
        assert isinstance(runs(stage, 1, 2, uid=uid), dlm.PermissionDenied)
    stage.cluster.advance(LEASE_S)
    assert list(stage.locks.lockers[2].table.find(b"\0r").resource.locks) == [PIN]


def test_a_user_has_a_quota_and_a_reset_frees_it(monkeypatch):
    monkeypatch.setattr(facts, "QUOTA", facts.LEAST_BYTES)
    stage = KeepStage()
    assert runs(stage, 1, uid=1000) is True
    assert runs(stage, 2, name="s", uid=1000).code == "too_many"
    assert runs(stage, 2, period=1, uid=1000) is True
    assert runs(stage, 2, name="t", uid=1001) is True
    operator = stage.program(3)
    assert stage.call(operator, lambda: operator.client.reset_once("r")) is True
    assert runs(stage, 2, name="s", uid=1000) is True


def test_a_pin_from_an_earlier_view_is_void():
    """Members of the last release apply this rule too, so all tables stay equal."""
    stage = KeepStage()
    stage.holder(remote=False, mode="NL", keep=False, node=2)
    send, late = (replica := stage.locks.lockers[1].replica).send, []
    replica.send = lambda kind, *rest: late.append((kind, *rest)) if kind.name == "PIN" else send(kind, *rest)
    begin(stage, stage.program(1))
    stage.until(lambda: late)
    stage.stop(3)
    stage.start(3)
    send(*late[0])
    stage.cluster.advance(LEASE_S)
    assert PIN not in replica.table.find(b"\0r").resource.locks


@pytest.mark.long
def test_the_swarm_notices_a_record_without_a_pin(monkeypatch):
    monkeypatch.setitem(
        verbs.VERBS, "pin", lambda node, session, rid, _: node.host.reply(session, rid, {"pinned": True})
    )
    assert any(run_seed(seed, kept=True).rule == "ONCE" for seed in range(4, 200, 4))


def test_the_job_does_not_begin_before_all_members_have_the_pin():
    """A kept lock outlives its node. A pin that only this node has applied does not."""
    stage = KeepStage()
    program, replica = stage.program(1, remote=True), stage.locks.lockers[1].replica
    send = replica.send

    def send_pin_to_nobody(kind, *rest):
        if kind.name == "PIN":
            stage.mute(1)
        send(kind, *rest)

    replica.send = send_pin_to_nobody
    call = begin(stage, program, work_s=LEASE_S, keep=True)
    stage.until(lambda: b"\0r" in replica.table.facts.rows)
    stage.cluster.advance(LEASE_S / 10)
    program.goes_to = 2
    stage.crash(1)
    assert [stage.result(call), runs(stage, 3)] == [True, False]


@pytest.mark.parametrize("how", ["stop", "crash"])
def test_the_record_survives_a_restart_of_a_majority(how):
    stage = KeepStage()
    assert runs(stage, 1) is True
    for node in (1, 2):
        getattr(stage, how)(node)
    stage.cluster.advance(3 * LEASE_S)
    stage.start(1, 2)
    assert runs(stage, 1) is False


@pytest.mark.parametrize("timeout", [0, LEASE_S / 4])
@pytest.mark.parametrize("fault", ["no quorum", "grace period"])
def test_a_job_that_nobody_runs_is_not_skipped_silently(fault, timeout):
    stage = KeepStage()
    program, _ = stage.holder(mode="NL", keep=False)
    stage.crash(*((2, 3) if fault == "no quorum" else (3,)))
    stage.until(lambda: not (stage.grants() and stage.locks.lockers[1].replica.open))
    assert stage.result(begin(stage, program, name="s", timeout=timeout)) is not False


@pytest.mark.parametrize(("timeout", "keep"), [(0, None), (0.1, None), (0.1, True)])
def test_a_job_is_not_skipped_silently_while_the_ring_stalls(timeout, keep):
    """The node has no reason to report yet, as before it detects the failure of another one."""
    stage = KeepStage()
    assert runs(stage, 2) is True
    stage.delay_messages(1)
    assert isinstance(stage.result(begin(stage, stage.program(1), 1, timeout=timeout, keep=keep)), dlm.LockTimeout)


@pytest.mark.parametrize("timeout", [0, 0.0005, 0.01])
def test_hosts_that_start_together_skip_without_an_error(timeout):
    stage = KeepStage()
    programs = [stage.program(node) for node in (1, 2, 3) * 3]
    for period in range(3):
        calls = [begin(stage, each, period, work_s=0.02 * period, timeout=timeout) for each in programs]
        assert Counter(stage.result(call) for call in calls) == {True: 1, False: 8}


def test_the_parked_lock_of_a_dead_run_is_reported():
    stage = KeepStage()
    begin(stage, stage.program(1), work_s=50, keep=True)
    stage.cluster.advance(LEASE_S / 4)
    stage.crash(1)
    stage.cluster.advance(2 * LEASE_S)
    late = stage.result(begin(stage, stage.program(2), timeout=0))
    assert [each.parked for each in late.holders] == [True]


@pytest.mark.parametrize("remote", [False, True])
def test_an_at_most_once_job_is_recorded_on_all_members_before_it_begins(remote):
    stage = KeepStage()
    program, began = stage.program(1, remote), []

    async def job(held):
        began.append(stage.mute(1))
        await program.process.sleep(50_000_000)

    stage.begin(program, lambda: program.client.once_per("r", 60, job, clock=lambda: 0, at_most_once=True))
    stage.until(lambda: began)
    stage.crash(1)
    assert [runs(stage, 2), runs(stage, 2, period=1)] == [False, True]
