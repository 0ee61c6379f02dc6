"""Job records have an owner, and are on a quorum of disks."""

import pytest

import dlm
from dlm.recipes import pins
from tests.dlm.keeping import LEASE_S
from tests.dlm.recipes.facts import ANN, BOB, ROOT, FactStage, names_the_disks
from vsync.flows.deadline import FOREVER

AT_MOST_ONCE = pytest.mark.parametrize("at_most_once", [False, True])


@pytest.fixture
def stage():
    return FactStage()


def offer(job=id, period=0, **more):
    return lambda locks: locks.once_per("job", 60, job, clock=lambda: 60 * period, **more)


def reset(locks):
    return locks.reset_once("job", 2)


def begin_long_run(stage, uid=ROOT, period=0):
    program = stage.user(3, uid)
    use = offer(lambda held: program.process.sleep(10_000_000), period)
    return stage.begin(program, lambda: use(program.client))


@AT_MOST_ONCE
@pytest.mark.long(except_every=2)
def test_a_job_does_not_run_again_after_a_power_cut(stage, at_most_once):
    assert stage.once(offer(at_most_once=at_most_once)) is True
    stage.power_cut(2, 3)
    assert stage.once(offer(pytest.fail, at_most_once=at_most_once), 2) is False


def test_an_at_most_once_job_that_a_power_cut_interrupts_is_not_repeated(stage):
    program, runs = stage.user(), []
    use = offer(lambda held: runs.append(1) or program.process.sleep(10**9), at_most_once=True)
    stage.begin(program, lambda: use(program.client))
    stage.until(lambda: runs)
    stage.power_cut(2, 3)
    assert stage.once(offer(pytest.fail, at_most_once=True), 2) is False


@pytest.mark.parametrize("other", [BOB, ROOT])
@pytest.mark.parametrize("period", [0, 1], ids=["not due", "due"])
def test_another_user_gets_an_error_before_any_work_and_no_silent_skip(stage, other, period):
    assert stage.once(offer(), uid=ANN) is True
    error = stage.once(offer(pytest.fail, period), 2, other)
    assert isinstance(error, dlm.PermissionDenied)
    assert f"user {ANN}" in str(error)
    assert "dlm reset-once job" in str(error)
    assert stage.once(offer(pytest.fail), uid=ANN) is False


def test_only_the_owner_and_operators_may_reset_a_job(stage):
    assert stage.once(offer(), uid=ANN) is True
    assert isinstance(stage.once(reset, uid=BOB), dlm.PermissionDenied)
    assert [stage.once(use, uid=ANN) for use in (offer(), reset, offer())] == [False, True, True]
    assert [stage.once(reset), stage.once(offer(), uid=BOB)] == [True, True]


@pytest.mark.parametrize("uid", [ANN, BOB])
def test_a_first_run_that_has_not_pinned_yet_is_skipped_only_by_its_own_user(stage, uid):
    runner = stage.user(3, ANN)
    held = stage.call(runner, lambda: runner.client.acquire("job"))
    call = stage.begin(other := stage.user(1, uid), lambda: offer(pytest.fail, timeout=0)(other.client))
    stage.cluster.advance(0.3)
    assert not call.ended()
    assert stage.call(runner, lambda: pins.set_pin(held, True, FOREVER)) is None
    assert stage.result(call) is False if uid == ANN else isinstance(stage.result(call), dlm.PermissionDenied)


def test_a_plain_lock_on_the_name_is_not_taken_for_a_run_and_gets_no_pin(stage):
    holder = stage.user(3, BOB)
    stage.call(holder, lambda: holder.client.acquire("job"))
    assert isinstance(stage.once(offer(pytest.fail, timeout=0), uid=ANN), dlm.LockTimeout)
    assert not any(each.pinned for each in stage.once(lambda locks: locks.holders("job", fresh=True)))


@pytest.mark.parametrize("keep", [False, True])
@pytest.mark.parametrize("how", ["release", "convert"])
def test_a_write_to_the_record_of_another_user_raises(stage, keep, how):
    async def write(locks):
        held = await locks.acquire("job", keep=keep)
        held.value = b""
        await (held.convert("NL") if how == "convert" else pins.write_and_release(held))

    assert stage.once(offer(), uid=ANN) is True
    assert isinstance(stage.once(write, uid=BOB), dlm.PermissionDenied)
    assert stage.once(offer(pytest.fail), uid=ANN) is False


def test_after_a_loss_of_most_disks_a_job_is_neither_run_nor_skipped(stage):
    assert stage.once(offer()) is True
    stage.lose_most_copies()
    assert [stage.once(offer(pytest.fail, period)).code for period in (0, 1)] == ["outdated"] * 2
    stage.call(holder := stage.user(3), lambda: holder.client.acquire("job"))
    assert stage.once(offer(pytest.fail, timeout=0)).code == "outdated"


@AT_MOST_ONCE
@pytest.mark.parametrize("has_run", [False, True], ids=["first run", "later run"])
@pytest.mark.long(except_every=3)
def test_without_a_quorum_of_disks_a_job_obeys_its_timeout_and_stays_due(stage, at_most_once, has_run):
    if has_run:
        assert stage.once(offer()) is True
    stage.hang(2, 3)
    if has_run and not at_most_once:  # no write has shown the fault yet
        stage.once(lambda locks: locks.counter("n").add(timeout=2))
    for use in *[offer(pytest.fail, 1, timeout=2, at_most_once=at_most_once)] * 2, reset:
        error, seconds = stage.timed(use)
        assert (type(error), error.reason, names_the_disks(error)) == (dlm.LockTimeout, "disks", True)
        assert seconds < 3.5
    stage.repair()
    assert stage.once(offer(period=1, at_most_once=at_most_once)) is True


@pytest.mark.parametrize("keep", [False, True])
def test_a_run_whose_record_is_not_stored_is_not_reported_as_a_success(stage, keep):
    error, seconds = stage.timed(offer(lambda held: stage.hang(2, 3), timeout=2, keep=keep))
    assert (isinstance(error, dlm.NotConnected), names_the_disks(error), seconds < 2.5) == (True, True, True)


def test_a_job_that_is_done_is_skipped_although_the_disks_hang(stage):
    assert stage.once(offer()) is True
    stage.hang(2, 3)
    stage.once(lambda locks: locks.counter("n").add(timeout=2))
    assert stage.once(offer(pytest.fail, timeout=2)) is False


def test_an_at_most_once_job_does_not_begin_when_a_restart_loses_the_reply_to_its_record(stage):
    assert stage.once(offer()) is True
    program, runs = stage.user(), []
    stage.hang(2, 3)
    use = offer(runs.append, 1, at_most_once=True, keep=True)
    call = stage.begin(program, lambda: use(program.client))
    stage.cluster.advance(LEASE_S)
    stage.crash(1)
    stage.start(1)
    stage.cluster.advance(4 * LEASE_S)
    assert not runs
    stage.repair()
    assert (stage.result(call), len(runs)) == (True, 1)


def test_why_names_the_disks_for_a_job_and_an_ordinary_timeout_does_not(stage):
    stage.call(holder := stage.user(3), lambda: holder.client.acquire("plain"))
    stage.hang(2, 3)
    begin_long_run(stage)
    stage.cluster.advance(2)
    assert names_the_disks(stage.once(lambda locks: locks.why("job")))
    assert names_the_disks(stage.once(offer(pytest.fail, timeout=1)))
    late = stage.once(lambda locks: locks.acquire("plain", timeout=0.1))
    assert (late.reason, names_the_disks(late)) == ("held", False)


def test_a_block_that_writes_to_the_record_of_another_user_raises(stage):
    async def overwrite(locks):
        async with locks.lock("job") as held:
            held.value = b"mine"

    assert stage.once(offer(), 1, ANN) is True
    assert isinstance(stage.once(overwrite, 2, BOB), dlm.PermissionDenied)
    assert stage.once(offer(pytest.fail), 1, ANN) is False
