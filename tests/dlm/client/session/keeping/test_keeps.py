"""Which locks are kept, and for how long."""

import gc

import pytest

from dlm.client.session.keeping.keeper import Keeper
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage


@pytest.mark.parametrize(("remote", "keep"), [(False, True), (True, None), (False, 60)])
@pytest.mark.long(except_every=3)
def test_a_raised_keep_time_applies_to_locks_that_are_kept_already(remote, keep):
    stage = KeepStage()
    _, held = stage.holder(remote, keep=keep)
    stage.until(lambda: held.kept)
    stage.set_keep(3 * KEEP_S)
    stage.stop(1)
    stage.cluster.advance(2 * KEEP_S)
    stage.start(1)
    stage.outlives(held, stage.waiter(), at=1)


@pytest.mark.parametrize(("fault", "leases_until_parked"), [("kill", 1), ("cut_off", 2)])
def test_the_default_lock_of_a_dead_remote_program_is_parked_before_others_get_it(fault, leases_until_parked):
    """The default ``timeout_ms``, after which a node closes a silent session, is two leases."""
    stage = KeepStage()
    program, held = stage.holder(remote=True, keep=None)
    stage.until(lambda: held.kept, LEASE_S / 2)
    waiter = stage.waiter()
    failed_at = stage.cluster.now
    getattr(program, fault)()
    assert stage.result(waiter).fence > held.fence
    longest = (leases_until_parked + 1) * LEASE_S + KEEP_S
    assert longest - LEASE_S < waiter.ended_at - failed_at < 1.05 * longest


def test_keep_true_takes_effect_when_the_cluster_gets_a_keep_time():
    stage = KeepStage(keep_s=0)
    _, held = stage.holder(remote=False)
    stage.set_keep(KEEP_S)
    stage.until(lambda: held.kept)


def raise_without_a_reply(applied):
    stage = KeepStage()
    holder, held = stage.holder()
    stage.set_keep(2 * KEEP_S)
    stage.until(lambda: held._record.kept.asking)
    if applied:
        stage.until(lambda: stage.kept()[0].kept.keep_ms > 1000 * KEEP_S)
    else:
        holder.channel.cut = True
    holder.reset(goes_to=2)
    stage.outlives(held, stage.waiter(), at=2)
    assert stage.kept()[0].kept.keep_ms == 2000 * KEEP_S


def test_a_lock_is_resumed_if_the_reply_to_its_second_keep_is_lost():
    raise_without_a_reply(applied=True)


def test_a_lock_is_resumed_if_its_second_keep_is_lost():
    raise_without_a_reply(applied=False)


def test_a_drain_promises_only_the_shortest_keep_time():
    stage = KeepStage()
    holder, held = stage.holder(keep=KEEP_S / 2)
    assert stage.call(holder, lambda: held._session.call("drain", {"on": True}))["keep_us"] == KEEP_S / 2 * 1e6


@pytest.mark.usefixtures("only_own_log")
def test_a_shortened_keep_time_is_logged_once(caplog):
    stage = KeepStage()
    holder, _ = stage.holder(keep=KEEP_S)
    assert not caplog.messages
    for name in "st":
        stage.call(holder, lambda name=name: holder.client.acquire(name, keep=60))
    (warning,) = caplog.messages
    assert warning.startswith(f"keep=60 is reduced to the cluster's keep time, {KEEP_S:g} s")
    assert warning.endswith("timing.keep_ms=60000")


@pytest.mark.usefixtures("only_own_log")
@pytest.mark.parametrize(("keep", "warnings"), [(None, 0), (True, 0), (1, 1)])
def test_a_single_node_without_a_disk_warns_only_about_explicit_seconds_and_names_the_cause(caplog, keep, warnings):
    stage = KeepStage(nodes=1)
    stage.cluster[1].core.has_disk = False
    stage.cluster[1].reform()
    stage.until(lambda: not stage.locks.lockers[1].replica.keep.setting)
    stage.holder(keep=keep)
    assert ["needs a state directory" in text for text in caplog.messages] == [True] * warnings


def dropped_handle(stage, remote, keep):
    program = stage.program(1, remote)

    async def take():
        await program.client.acquire("r", keep=keep)

    stage.call(program, take)
    gc.collect()
    assert not program.client._latest_session.handles()
    stage.cluster.advance(LEASE_S)


def test_keep_true_outlasts_a_handle_that_the_program_has_not_stored():
    stage = KeepStage()
    dropped_handle(stage, remote=False, keep=True)
    waiter = stage.waiter()
    stage.crash(1)
    stage.start(1)
    stage.cluster.advance(2 * KEEP_S)
    assert not waiter.ended()


def test_so_does_keep_false():
    stage = KeepStage()
    dropped_handle(stage, remote=True, keep=False)
    assert not stage.kept()


@pytest.mark.long
def test_the_keeper_does_a_bounded_amount_of_work_for_each_lock(monkeypatch):
    stage, advanced, advance = KeepStage(), [], Keeper._advance
    monkeypatch.setattr(Keeper, "_advance", lambda *args: advanced.append(advance(*args)))
    program, count = stage.program(1), 300

    async def take_and_release():
        for held in [await program.client.acquire(f"r{number}", keep=True) for number in range(count)]:
            await held.release(wait=True)

    assert stage.call(program, take_and_release) is None
    assert count < len(advanced) < 30 * count


def test_an_interrupt_before_the_request_to_keep_wakes_a_second_thread_that_waits_for_it(monkeypatch):
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    keeps, note = holder.client._connection.keeper.keeps, held._session.registered[held._serial]
    awaited = []

    def switch_threads_then_interrupt(*_):
        awaited.append(keeps.keep(note))
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(type(note), "begin_keeping", switch_threads_then_interrupt)
        keeps.keep(note)
    assert [reply.done() for reply in awaited] == [True]
