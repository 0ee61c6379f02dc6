"""A job knows the period that the cluster records."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from dlm.types.periods import Periods, decode_record

DAY = timedelta(days=1)
NOON = datetime(2027, 1, 8, 12, tzinfo=UTC)


def test_a_standby_that_takes_over_after_the_boundary_gets_the_recorded_period(dlm_cluster):
    first, standby, now, periods = dlm_cluster.connect("a"), dlm_cluster.connect("b"), [NOON], []

    def offer():
        return standby.once_per("j", DAY, lambda held: periods.append(held.period), clock=now[-1].timestamp)

    def late_offer():
        return standby.once_per(
            "j", DAY, lambda held: periods.append(held.period), clock=lambda: now[-1].timestamp()
        )

    with ThreadPoolExecutor() as pool, first.lock("j"):
        waiting = pool.submit(late_offer)
        dlm_cluster.wait_for_waiters("j")
        now.append(NOON + DAY)
    assert waiting.result()
    assert offer()
    assert periods == [datetime(2027, 1, 8, tzinfo=UTC), datetime(2027, 1, 9, tzinfo=UTC)]


def test_the_period_of_a_task_begins_at_its_offset(dlm_cluster):
    periods = []

    async def job(held):
        periods.append(held.period)

    asyncio.run(dlm_cluster.async_client().once_per("j", DAY, job, offset=13 * 3600, clock=NOON.timestamp))
    assert periods == [datetime(2027, 1, 7, 13, tzinfo=UTC)]


def test_another_lock_has_no_period(dlm_cluster):
    with dlm_cluster.connect().lock("j") as held, pytest.raises(AttributeError, match="once_per"):
        _ = held.period


@pytest.mark.live
def test_a_command_gets_the_recorded_period(dlm_cluster):
    run = [sys.executable, "-m", "dlm", "--url", dlm_cluster.url(), "run", "--once-per", "1h", "j"]
    told = subprocess.check_output([*run, "--", "printenv", "DLM_PERIOD"], text=True)
    with dlm_cluster.connect().lock("j") as held:
        start = Periods.of(3600).start_of(decode_record(held.value))
    assert told == f"{start:%Y-%m-%dT%H}:00:00Z\n"
