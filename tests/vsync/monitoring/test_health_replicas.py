"""Which pairs of surveys give a finding."""

from __future__ import annotations

import pytest

from vsync.monitoring.health.stores import SHOWN, check_replicas

FINE = {
    "group": "d", "node": 1, "session": 1, "name": "app", "pid": 9, "state": "current", "version": 0,
    "generation": "g", "applied": 10, "behind": 0, "awaited": [],
}  # fmt: skip
LOADING = {"state": "loading", "generation": "", "applied": 0, "behind": 10}
SILENT = {"state": "no answer", "applied": None}
CASES = {
    "busy": ({"behind": 5}, {"applied": 15, "behind": 7}, []),
    "slow": ({"behind": 5}, {"applied": 14, "behind": 7}, ["replica_lags"]),
    "newcomer": (LOADING, LOADING, []),
    "short pause": (SILENT, {"behind": 1}, []),
    "stopped": (SILENT, SILENT, ["replica_silent"]),
    "lost": ({"state": "lost"}, {"state": "lost"}, ["replicas_lost"]),
    "found again": ({"state": "lost"}, {}, []),
}


@pytest.mark.parametrize(("before", "after", "codes"), CASES.values(), ids=CASES)
def test_only_what_lasts_is_a_finding(before, after, codes):
    assert [each.code for each in check_replicas({"nodes": []}, [FINE | before], [FINE | after])] == codes


def test_a_stopped_program_with_many_replicas_does_not_flood_the_output():
    rows = [FINE | SILENT | {"group": f"d{number}"} for number in range(1000)]
    assert len(list(check_replicas({"nodes": []}, rows, rows))) == SHOWN
