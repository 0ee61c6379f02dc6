"""``once_per`` of both clients. Restarts and crashes are in ``tests/dlm/node/requests/test_fact_requests.py``."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest

import dlm
from dlm.monitoring import one_lock
from dlm.table.grants.pins import Purpose
from dlm.testing.clusters import MemoryCluster
from dlm.types.periods import decode_record
from dlm.types.recipe_names import pinned_for
from tests.in_loop import in_loop
from vsync.flows.flow import run

HOUR, DAY = 3600, 86_400
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC).timestamp()


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster() as started:
        yield started


@pytest.fixture
def locks(cluster):
    with contextlib.closing(cluster.connect()) as client:  # each open session slows ``advance``
        yield client
        client.reset_once("job")


def runs(locks, after_noon, period=HOUR, job=id, **more):
    return locks.once_per("job", period, job, clock=lambda: NOON + after_noon, **more)


def test_periods_follow_the_clock_and_not_the_last_run(locks):
    times = [5, 0, HOUR - 0.001, HOUR, 3 * HOUR - 1, 3 * HOUR]
    assert [runs(locks, each) for each in times] == [True, False, False, True, True, True]


def test_a_failed_job_leaves_the_period_open(locks):
    with pytest.raises(ZeroDivisionError):
        runs(locks, 0, job=lambda held: 1 / 0)
    assert [runs(locks, 1), runs(locks, 2)] == [True, False]


def test_a_job_that_has_lost_its_lock_is_not_recorded(locks, cluster):
    with pytest.raises(dlm.LockLost):
        runs(locks, 0, job=lambda held: cluster.break_lock("job"))
    assert runs(locks, 1)


def test_a_job_that_outlasts_its_period_counts_for_the_one_in_which_it_was_started(locks, cluster):
    now, other = [NOON], cluster.connect("b")

    def job(held):
        now[0] += 1.5 * HOUR
        assert not runs(other, HOUR, timeout=0)

    assert locks.once_per("job", HOUR, job, clock=lambda: now[0])
    assert runs(other, HOUR)


def test_a_changed_period_applies_to_the_time_of_the_last_run(locks):
    assert runs(locks, 0, DAY)
    assert runs(locks, HOUR, HOUR)
    assert not runs(locks, 2 * HOUR, DAY)
    assert runs(locks, 12 * HOUR, timedelta(days=1))


def test_a_clock_that_steps_back_repeats_nothing(locks):
    assert [runs(locks, each) for each in (0, -HOUR, 0, HOUR)] == [True, False, False, True]


def test_a_record_from_the_future_is_an_error_until_it_is_reset(locks):
    assert runs(locks, 365 * DAY)
    with pytest.raises(dlm.InvalidRequest, match=r"ran 2031-01-01T12.* at node a.*shows 2030.*reset-once"):
        runs(locks, 0)
    assert [locks.reset_once("job"), locks.reset_once("job"), locks.show("job")] == [True, False, None]
    assert runs(locks, 0)


def test_the_value_block_of_another_program_is_left_alone(locks):
    with locks.lock("job") as held:
        held.convert("NL", value=b"41")
        with pytest.raises(dlm.InvalidRequest, match="another program"):
            runs(locks, 0)
        assert locks.show("job").value == b"41"


def test_the_record_needs_31_bytes_and_keeps_its_lockspace_busy(locks):
    for limit in (30, 31):
        locks.create_space(f"s{limit}", value_limit=limit)
    with pytest.raises(dlm.InvalidRequest, match="value_limit"):
        runs(locks.space("s30"), 0, job=pytest.fail)
    assert [runs(locks.space("s31"), 0), runs(locks.space("s31"), 0)] == [True, False]
    with pytest.raises(dlm.SpaceBusy):
        locks.release_space("s31")
    locks.release_space("s31", force=2)
    assert runs(locks.space("s31"), 0)


@pytest.mark.parametrize(
    "wrong",
    [{"period": each} for each in (0, -1, float("nan"), float("inf"), "1h", None, True)]
    + [{"offset": HOUR}, {"job": None}, {"job": asyncio.sleep}],
)
def test_a_wrong_argument_is_named_and_records_nothing(locks, wrong):
    with pytest.raises((TypeError, ValueError), match=next(iter(wrong))):
        runs(locks, 0, **wrong)
    assert runs(locks, 0)


@in_loop
async def test_one_task_takes_over_from_a_cancelled_one(locks, cluster):
    began = asyncio.Event()

    async def hang(held):
        began.set()
        await asyncio.Future()

    async with cluster.async_client("b") as client:
        first = asyncio.create_task(runs(client, 0, job=hang))
        await began.wait()
        others = asyncio.gather(*[runs(client, 0, job=lambda held: asyncio.sleep(0)) for _ in range(5)])
        first.cancel()
        assert sum(await others) == 1
        assert not runs(locks, 0)
        assert await client.reset_once("job")


def test_the_format_of_the_record_is_fixed():
    assert decode_record(b"ran 2030-01-01T12:00:00.000001Z at node a") == int(NOON) * 10**6 + 1


def test_a_failed_job_cannot_overwrite_the_record(locks):
    def job(held):
        held.value = b"half done"
        raise KeyError

    assert runs(locks, 0)
    with pytest.raises(KeyError):
        runs(locks, HOUR, job=job)
    assert [runs(locks, 0), runs(locks, HOUR)] == [False, True]


def test_a_reset_of_the_wrong_name_leaves_its_value_block_alone(locks):
    with locks.lock("serial") as held:
        held.convert("NL", value=b"41")
        assert not locks.reset_once("serial")
        assert locks.show("serial").value == b"41"


def test_a_reset_repairs_a_record_that_another_program_has_overwritten(locks):
    assert runs(locks, 0)
    with locks.lock("job") as held:
        held.value = b"41"
    assert [locks.reset_once("job"), runs(locks, 0)] == [True, True]


def test_a_pin_is_not_described_as_a_process(locks):
    assert runs(locks, 0)
    assert "the pin of a stored value holds NL" in str(locks.why("job"))
    assert [each._who_with({}) for each in locks.holders("job")] == ["the pin of a stored value"]
    assert not locks.lock("job").locked()
    on_web_page = one_lock.queue({}, run(locks._call("show", {"name": b"job"})))
    assert on_web_page["holders"] == []


@pytest.mark.parametrize(
    ("name", "purpose"), [("job", "periodic job"), ("n/counter", "counter"), ("tooz/group/counter", "tooz group")]
)
def test_the_web_page_says_what_a_pin_is_for(locks, name, purpose):
    assert locks.once_per(name, HOUR, id)
    row = run(locks._call("show", {"name": name.encode()}))
    assert (pinned_for(row), bool(one_lock.job(row))) == (purpose, name == "job")
    assert Purpose.of(name.encode()).name.lower() in purpose
    locks.reset_once(name)


def test_the_clock_error_shows_the_value_block_on_one_line(locks):
    assert runs(locks, 0)
    with locks.lock("job") as held:
        held.value = b"ran 2031-01-01T12:00:00.000000Z\nforged \x1b[2J"
    with pytest.raises(dlm.InvalidRequest) as refusal:
        runs(locks, 0)
    assert (refusal.value.code, str(refusal.value).isprintable()) == ("clock", True)


@pytest.mark.parametrize(
    ("age", "in_period", "is_silent"),
    [
        (600, 900, True),  # this period's run
        (600, 300, False),  # the previous period's run
        (30, 0, True),  # this period's run on a host whose clock is ahead
        (HOUR - 1, HOUR - 10, False),  # the previous period's run, if the job is scheduled just before a boundary
    ],
)
@pytest.mark.long(except_every=3)
def test_a_run_from_an_earlier_period_is_reported(locks, cluster, age, in_period, is_silent):
    assert runs(locks, -DAY)  # only a pinned name can have a run in progress
    with cluster.connect("b").lock("job"):
        cluster.advance(age)
        with (
            contextlib.nullcontext() if is_silent else pytest.raises(dlm.LockTimeout, match="outlasted its period")
        ):
            assert not runs(locks, in_period, timeout=0)


@pytest.mark.long
def test_a_call_that_has_waited_for_a_whole_period_reports_the_holder(locks, cluster):
    with ThreadPoolExecutor(1) as thread, cluster.connect("b").lock("job"):
        call = thread.submit(locks.once_per, "job", HOUR, id)
        cluster.wait_for_waiters("job")
        cluster.advance(HOUR + 1)
        assert [each.mode for each in call.exception(30).holders] == [dlm.Mode.EX]


def test_any_holder_is_ignored_once_the_period_has_succeeded(locks, cluster):
    assert runs(locks, 0)
    with cluster.connect("b").lock("job", "PR"):
        assert not runs(locks, 1, timeout=0)
        with pytest.raises(dlm.LockTimeout):  # a reader does not run the job
            runs(locks, HOUR, timeout=0)


def test_an_at_most_once_job_that_fails_is_reported_but_not_repeated(locks, cluster, caplog):
    def job(held):
        assert not runs(cluster.connect("b"), 0, timeout=0)
        assert not caplog.records
        held.value = b"half done"
        raise KeyError

    with pytest.raises(KeyError):
        runs(locks, 0, job=job, at_most_once=True)
    assert [runs(locks, 1, at_most_once=True), runs(locks, 2)] == [False, False]
    assert ["at most once" in each for each in caplog.messages] == [True, True]
    assert runs(locks, HOUR, at_most_once=True)


def test_an_at_most_once_job_that_succeeds_is_skipped_silently(locks, caplog):
    assert [runs(locks, each, at_most_once=True) for each in (0, 1)] == [True, False]
    assert not caplog.records


def test_an_at_most_once_job_needs_room_for_its_mark(locks):
    locks.create_space("s43", value_limit=43)
    with pytest.raises(dlm.InvalidRequest, match="at least 44"):
        runs(locks.space("s43"), 0, job=pytest.fail, at_most_once=True)


@in_loop
async def test_an_at_most_once_job_that_forgets_an_await_after_its_work_is_not_repeated(locks, cluster):
    mails = []

    async def job(held):
        mails.append(held.fence)
        return asyncio.sleep(0)

    async with cluster.async_client() as client:
        with pytest.raises(TypeError):
            await runs(client, 0, job=job, at_most_once=True)
        assert not await runs(client, 1, job=job, at_most_once=True)
    assert len(mails) == 1


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
@in_loop
async def test_a_mock_of_a_client_accepts_the_same_arguments(kind):
    client = mock.create_autospec(kind, instance=True)
    result = client.once_per("job", HOUR, id)
    if kind is dlm.AsyncClient:
        await result
    client.once_per.assert_called_once_with("job", HOUR, job=id)
    with mock.patch.object(kind, "once_per", autospec=True) as patched:
        result = (client := kind()).once_per("job", HOUR, id)
        if kind is dlm.AsyncClient:
            await result
    patched.assert_called_once_with(client, "job", HOUR, id)


def test_a_second_test_cluster_does_not_set_the_clock_back():
    with MemoryCluster() as first:
        locks = first.connect()
        first.advance(HOUR)
        assert locks.once_per("job", 60, id)
        with MemoryCluster() as second:
            second.advance(60)
            assert locks.once_per("job", 60, id)
