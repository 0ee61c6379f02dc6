"""The benchmark of a crowded semaphore runs, with local and remote callers in three processes."""

import pytest

from tests.lab.lock_bench import crowded_semaphore
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring_bench.report.options import Options

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


def test_jobs_finish_but_no_more_than_the_permits_allow(monkeypatch):
    for constant, value in {"WAITERS": 200, "SESSIONS": (3,), "ROUND_S": 2.0}.items():
        monkeypatch.setattr(crowded_semaphore, constant, value)
    rows = list(crowded_semaphore.crowded_semaphore(Bench("zmq", Options(rounds=1), print)))
    assert [(row.via, row.unit) for row in rows] == [
        (via, unit) for via in ("vsyncd", "TLS") for unit in ("%", "locks")
    ]
    assert all(0 < row.value <= 100 for row in rows if row.unit == "%")
