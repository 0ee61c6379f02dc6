"""A lock with ``max_hold`` expires at its handle first, and then passes on without the holder's help."""

import pytest

import dlm
from dlm.client.session.core.lock_record import Record
from dlm.client.session.keeping.moves import Moves
from dlm.node.locks.handles import OPEN
from dlm.node.locks.request_timeouts import SLACK
from dlm.table.messages import key_of
from dlm.table.names.history import plain
from tests.dlm.hold_limits import LIMIT_S, SLACK_S, limited, local_and_remote, passes_on
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted


@local_and_remote
@pytest.mark.parametrize("keep", [None, True])
@pytest.mark.parametrize("paused", [False, True], ids=["hung", "paused"])
def test_the_next_client_gets_the_lock_after_the_limit(remote, keep, paused):
    stage = KeepStage()
    holder, held, end = limited(stage, remote, 2 * LEASE_S, keep=keep)
    if paused:
        holder.stop(FOREVER)
    passes_on(stage, stage.waiter(), held, end)


@pytest.mark.parametrize("keep", [False, True], ids=["private", "replicated"])
def test_the_history_tells_an_expiry_from_a_release(keep):
    stage = KeepStage()
    _, held, _ = limited(stage, keep=keep)
    stage.cluster.advance(LIMIT_S + SLACK_S)
    events = [plain(event) for event in stage.locks.lockers[1].table.history.events(key_of("default", b"r"))]
    granted, expired, _ = found = [each for each in events if each["what"] in ("granted", "expired", "released")]
    assert [each["what"] for each in found] == ["granted", "expired", "released"]
    assert (expired["code"], expired["fence"]) == ("max_hold", held.fence)
    assert (expired["pid"], expired["program"]) == (granted["pid"], granted["program"])


def test_the_handle_expires_by_its_own_clock():
    stage, calls = KeepStage(), []
    _, held, end = limited(stage, on_lost=lambda held, reason: calls.append((reason, stage.cluster.now)))
    stage.locks.lockers[1].hold_limits.watching = False
    assert LIMIT_S - SLACK_S < held.remaining_hold <= LIMIT_S
    stage.cluster.advance(LIMIT_S - LEASE_S / 10)
    assert held._lease_rest_s() <= held.remaining_hold
    stage.until(lambda: calls)
    assert calls == [("max_hold", pytest.approx(end, abs=LEASE_S / 10))]
    assert (held.valid, held.suspended, held.remaining_hold) == (False, False, 0)


def test_the_limit_stays_the_reason_if_the_session_ends_before_anybody_looks():
    stage = KeepStage()
    _, held, _ = limited(stage)
    stage.locks.lockers[1].hold_limits.watching = False
    stage.cluster.advance(LIMIT_S)
    stage.crash(1)
    stage.cluster.advance(LEASE_S)
    assert held.lost.reason == "max_hold"


def test_a_lock_has_no_limit_by_default():
    stage = KeepStage()
    _, held = stage.holder()
    assert held.remaining_hold is None
    stage.outlives(held, stage.waiter(), at=1)


@local_and_remote
def test_the_limit_counts_from_the_grant(remote):
    stage = KeepStage()
    first, first_held = stage.holder(node=2)
    holder = stage.program(1, remote)
    call = stage.begin(holder, lambda: holder.client.acquire("r", max_hold=LIMIT_S))
    stage.cluster.advance(3 * LIMIT_S)
    stage.call(first, first_held.release)
    held = stage.result(call)
    assert isinstance(held, dlm.AsyncHeld)
    assert held.remaining_hold == pytest.approx(LIMIT_S, abs=SLACK_S)
    passes_on(stage, stage.waiter(), held, call.ended_at + LIMIT_S)


def paused_before_the_reply(stage, pause_s):
    first, first_held = stage.holder(node=2)
    holder = stage.program(1)
    call = stage.begin(holder, lambda: holder.client.acquire("r", max_hold=LIMIT_S))
    stage.cluster.advance(LEASE_S)
    holder.stop(round(1e6 * pause_s))
    stage.call(first, first_held.release)
    return call


@fails_with(named(MUTANTS, "hold limit: the handle counts from when the reply is read"))
def test_a_pause_before_the_reply_is_read_counts_as_holding():
    stage = KeepStage()
    call = paused_before_the_reply(stage, LIMIT_S / 2)
    end, held = stage.cluster.now + LIMIT_S, stage.result(call)
    assert held.remaining_hold < LIMIT_S / 2 + SLACK_S
    passes_on(stage, stage.waiter(), held, end)


def test_a_grant_that_is_read_after_its_limit_raises():
    stage = KeepStage()
    error = stage.result(paused_before_the_reply(stage, 2 * LIMIT_S))
    assert isinstance(error, dlm.LockLost)
    assert error.reason == "max_hold"


def test_a_conversion_does_not_renew_the_limit():
    stage = KeepStage()
    holder, held, end = limited(stage, mode="PR")
    stage.cluster.advance(LIMIT_S / 2)
    assert stage.call(holder, lambda: held.convert("EX")) is None
    passes_on(stage, stage.waiter(), held, end)


def test_the_limit_ends_a_conversion_that_waits():
    stage = KeepStage()
    stage.holder(mode="PR", node=2)
    holder, held, _ = limited(stage, mode="PR")
    assert stage.call(holder, lambda: held.convert("EX")).reason == "max_hold"


def test_all_locks_of_a_multilock_expire():
    stage = KeepStage()
    holder = stage.program(1)
    group = stage.call(holder, lambda: holder.client.acquire_all("q", "r", max_hold=LIMIT_S))
    passes_on(stage, stage.waiter(), group["r"], stage.cluster.now + group.remaining_hold)
    assert group["q"].lost.reason == "max_hold"
    assert stage.call(holder, lambda: holder.client.try_lock("q")).valid


@fails_with(reverted(Record.begin_release, " or self.lost == MAX_HOLD", ""))
@pytest.mark.parametrize("keep", [None, True])
def test_only_a_release_within_the_limit_writes_the_value_block(keep):
    for in_time, value in (True, b"done"), (False, b"done"), (False, None):
        stage = KeepStage()
        holder, held, _ = limited(stage, keep=keep)
        stage.locks.lockers[1].hold_limits.watching = False  # as in the time between the two deadlines
        waiter = stage.waiter()
        if value is not None:
            held.value = value
        stage.cluster.advance(0 if in_time else LIMIT_S)
        assert isinstance(stage.call(holder, held.release), dlm.LockLost) != in_time
        new = stage.takes_over(waiter, held)
        assert (new.value == b"done", new.value_valid) == (in_time, in_time)


def test_the_lock_delay_follows_the_limit():
    stage = KeepStage()
    operator = stage.program(2)
    stage.call(operator, lambda: operator.client.create_space("a", lock_delay=3 * LEASE_S))
    _, held, end = limited(stage, space="a")
    passes_on(stage, stage.waiter(space="a"), held, end + 3 * LEASE_S)


def test_a_break_does_not_wait_beyond_the_limit():
    stage = KeepStage()
    holder, held, end = limited(stage, limit_s=2 * LEASE_S, keep=True)
    holder.stop(FOREVER)
    waiter, operator = stage.waiter(), stage.program(2)
    stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.takes_over(waiter, held)
    assert waiter.ended_at == pytest.approx(end, abs=SLACK_S)


def test_a_node_whose_queue_of_messages_is_always_long_still_frees_the_lock(monkeypatch):
    monkeypatch.setattr("dlm.node.hold_limits.WINDOW", 0)  # as with hundreds of busy clients
    stage = KeepStage()
    _, held, end = limited(stage)
    passes_on(stage, stage.waiter(), held, end)


def test_the_node_counts_the_loss():
    stage = KeepStage()
    _, held, _ = limited(stage)
    stage.takes_over(stage.waiter(), held)
    assert stage.locks.lockers[1].losses.total == 1


# -- kept locks


@fails_with(reverted(Moves._resume, "if record.hold_until", "if False"))
@local_and_remote
def test_a_resumed_lock_has_the_rest_of_its_limit(remote):
    stage = KeepStage()
    holder, held, end = limited(stage, remote, 2 * KEEP_S)
    waiter, holder.goes_to = stage.waiter(), 2 if remote else 1
    stage.stop(1)
    stage.start(1)
    stage.until(lambda: [lock.key[0] for lock in stage.kept()] in ([], [2]) and not stage.parked())
    stage.cluster.advance(end - stage.cluster.now - LEASE_S)
    assert held.valid
    holder.stop(FOREVER)
    passes_on(stage, waiter, held, end)


def test_the_limit_continues_after_a_stop_of_all_nodes():
    stage = KeepStage()
    holder, held, end = limited(stage, limit_s=2 * KEEP_S)
    stage.stop_together(1, 2, 3)
    stage.start(1, 2, 3)
    waiter = stage.waiter()
    stage.cluster.advance(end - stage.cluster.now - LEASE_S)
    assert held.valid
    holder.stop(FOREVER)
    passes_on(stage, waiter, held, end)


def test_a_parked_lock_does_not_wait_for_its_keep_time():
    stage = KeepStage()
    holder, held, end = limited(stage, remote=True, keep=True)
    waiter = stage.waiter()
    stage.cluster.advance(LEASE_S)
    holder.channel.reset()
    holder.goes_to = None
    stage.until(stage.parked)
    passes_on(stage, waiter, held, end)


def test_the_limit_shortens_the_keep_time_after_a_crash():
    stage = KeepStage()
    holder, held, _ = limited(stage, limit_s=LEASE_S, keep=True)
    waiter = stage.waiter()
    holder.stop(FOREVER)
    stage.crash(1)
    stage.until(stage.parked)
    parked_at = stage.cluster.now
    stage.takes_over(waiter, held)
    assert waiter.ended_at < parked_at + 2 * LEASE_S + SLACK_S


@pytest.mark.parametrize(
    ("limit_s", "keep", "reported_s"), [(LEASE_S, True, KEEP_S), (3600, LEASE_S, LEASE_S)], ids=["limit", "keep"]
)
def test_a_drain_reports_a_short_keep_time_but_not_a_short_limit(limit_s, keep, reported_s):
    stage = KeepStage()
    limited(stage, limit_s=limit_s, keep=keep)
    operator = stage.program(1)
    report = stage.call(operator, lambda: operator.client._attempt(lambda session: session.call("drain", {})))
    assert report["keep_us"] == reported_s * 1e6


# -- what does not go with it


@pytest.mark.parametrize("options", [{"cache": True}, {"flags": dlm.Flag.PERSISTENT}, {"flags": dlm.Flag.ORPHAN}])
def test_the_library_and_the_node_refuse_cached_and_persistent_locks(options):
    stage = KeepStage()
    program = stage.program(1)
    words = options["flags"]._args() if "flags" in options else {"cache": True, "blocking": True}
    request = {"h": 99, "name": b"r", "mode": 5, "max_hold_us": 1, **words}
    for call in (
        lambda: program.client.acquire("r", max_hold=1, **options),
        lambda: program.client._call("lock", request),
    ):
        error = stage.call(program, call)
        assert isinstance(error, dlm.InvalidRequest)
        assert "max_hold" in str(error)


def test_the_lock_cannot_become_persistent():
    stage = KeepStage()
    holder, held, _ = limited(stage)
    request = {"h": held._serial, "mode": 5, "persistent": True}
    for call in (
        lambda: held.convert("EX", flags=dlm.Flag.PERSISTENT),
        lambda: held._session.call("convert", request),
    ):
        assert isinstance(stage.call(holder, call), dlm.InvalidRequest)
    assert held.valid


def test_a_cached_lock_does_not_bypass_the_limit():
    stage = KeepStage()
    holder = stage.program(1)

    async def use_often():
        for _ in range(5):
            await (await holder.client.acquire("r", cache=True)).release()
        for _ in range(5):
            held = await holder.client.acquire("r", max_hold=LIMIT_S)
            assert held._record.entry is None
            await held.release()
        return await holder.client.acquire("r", max_hold=LIMIT_S)

    held = stage.call(holder, use_often)
    end = stage.cluster.now + LIMIT_S
    passes_on(stage, stage.waiter(), held, end)


def test_the_limit_holds_in_a_session_with_many_locks():
    stage = KeepStage()
    holder, held, end = limited(stage)
    others = stage.call(holder, lambda: holder.client.acquire_all(*map(str, range(2 * OPEN))))
    assert others.valid
    passes_on(stage, stage.waiter(), held, end)


def test_the_timers_of_released_locks_do_not_pile_up():
    stage = KeepStage()
    holder, _, _ = limited(stage, limit_s=3600)

    async def use_often():
        for _ in range(5 * SLACK):
            await (await holder.client.acquire("other", max_hold=3600)).release()

    stage.call(holder, use_often)
    assert len(stage.locks.lockers[1].hold_limits) < 3 * SLACK
