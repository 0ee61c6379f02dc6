"""``vsync check`` works with a daemon of the last release, and that release's command with today's daemon."""

from __future__ import annotations

import json

import pytest

from tests.released.cluster import NAMES, Cluster, Package
from tests.waiting import until

pytestmark = pytest.mark.live


@pytest.mark.parametrize("daemons_are_old", [False, True])
def test_check_across_releases(fresh: Cluster, old: Package, today: Package, daemons_are_old: bool) -> None:
    daemons, command = (old, today) if daemons_are_old else (today, old)

    def finds(node: str, level: str, cause: str, remedy: str) -> None:
        def is_found() -> bool:
            reply = json.loads(command.run("vsync", "check", "--json", "--url", fresh.url(node)).stdout)
            assert reply["level"] != "unknown", reply
            rows = [row for row in reply["findings"] if row["level"] == level]
            return any(cause in row["cause"] and remedy in row["remedy"] for row in rows)

        until(is_found, cause, 60)

    for node in NAMES:
        fresh.start(node, daemons)
    fresh.together()
    refusal = today.run("vsync", "nodes", "end-probation", "c", "--url", fresh.url("a"))
    assert "not on probation" in refusal.stderr
    assert command.run("vsync", "nodes", "remove", "c", "--yes", "--url", fresh.url("a")).returncode == 0
    finds("c", "critical", "was removed", "vsync nodes add")
    fresh.leave("b")
    finds("a", "critical", "only 1 of 2 votes", "restore contact with b")
    assert command.run("vsync", "bootstrap", "--override", "--yes", "--url", fresh.url("a")).returncode == 0
    finds("a", "warning", "overridden", "keep b off")
