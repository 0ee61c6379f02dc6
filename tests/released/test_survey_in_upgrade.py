"""``vsync groups`` in a ring with a daemon of the last release."""

from __future__ import annotations

import pytest

import vsync
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until
from vsync.replication.driver.report import survey

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_daemons_of_both_releases_report_all_replicas(fresh, old, today):
    for name in NAMES:
        fresh.start(name, old if name == "a" else today)
    fresh.together()
    with (
        vsync.connect(fresh.url("a")) as a,
        vsync.connect(fresh.url("b")) as b,
        vsync.ReplicatedDict(a, "d") as theirs,
        vsync.ReplicatedDict(b, "d") as ours,
    ):
        ours.set("key", 1, timeout=LIMIT_S)
        for client in (a, b):
            until(lambda at=client.channel: [row["state"] for row in survey(at, LIMIT_S)] == ["current"] * 2)
        assert theirs.get("key", timeout=LIMIT_S) == 1
        assert not a.status()["bad_messages"]
