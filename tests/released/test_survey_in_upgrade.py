"""``vsync groups`` beside daemons that cannot ask their replicas."""

from __future__ import annotations

import pytest

import vsync
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until
from vsync.replication.driver.report import survey

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_a_replica_at_an_old_daemon_is_unknown_and_undisturbed(fresh, old, today):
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
        until(lambda: [row["state"] for row in survey(b.channel, LIMIT_S)] == ["unknown", "current"])
        assert survey(a.channel, LIMIT_S) is None
        assert theirs.get("key", timeout=LIMIT_S) == 1
        assert not a.status()["bad_messages"]
