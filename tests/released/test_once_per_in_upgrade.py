"""Periodic jobs while a cluster of the last release is upgraded."""

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, NAMES, last_release

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]

OFFER = """
import dlm, sys
with dlm.connect(sys.argv[1]) as locks:
    print(locks.once_per("job", 60, id, timeout=40, clock=lambda: int(sys.argv[2])))
"""


def test_a_job_runs_once_per_period_throughout_an_upgrade(fresh, old, today):
    def runs_with_old_library(node, now):
        with python("-c", OFFER, fresh.url(node), str(now), env=old.env, cwd=fresh.folder) as process:
            return {"True\n": True, "False\n": False}[process.stdout.read()]

    def runs(node, now):
        with dlm.connect(fresh.url(node)) as locks:
            return locks.once_per("job", 60, id, timeout=LIMIT_S, clock=lambda: now)

    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    now = 0
    assert runs_with_old_library("a", now)
    for upgraded in NAMES:
        fresh.leave(upgraded)
        fresh.start(upgraded, today)
        fresh.together()
        assert [runs(node, now) for node in NAMES] == [False] * 3
        now += 60
        assert [runs(upgraded, now), runs_with_old_library("c", now)] == [True, False]
        now += 60
        with dlm.connect(fresh.url("b")) as locks, pytest.raises(ZeroDivisionError):
            locks.once_per(
                "job", 60, lambda held: 1 / 0, timeout=LIMIT_S, clock=lambda now=now: now, at_most_once=True
            )
        assert not runs_with_old_library("c", now)
