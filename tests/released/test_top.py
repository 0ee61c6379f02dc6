"""``vsync top`` and ``vsync web`` read the same snapshots, also from a daemon of the release."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.released.cluster import Cluster, Package, last_release
from tests.waiting import until
from tests.web.farm import start_farm
from tests.web.scene import Programs
from vsync.metrics.jobs import JobReader
from vsync.web.locks import Query
from vsync.web.monitor import Monitor

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


@pytest.mark.parametrize("node", "ab")
def test_top_in_a_mixed_cluster(mixed: Cluster, today: Package, node: str) -> None:
    words = "No request waits"
    text = until(lambda: words in (out := today.run("vsync", "top", "-u", mixed.url(node)).stdout) and out, words)
    assert "3 of 3 members" in text
    assert "  not " not in text


def test_old_and_new_daemons_describe_recipes_alike(mixed: Cluster) -> None:
    with Programs() as programs:
        held = start_farm(programs, *map(mixed.url, "abc"))
        for node in "abc":
            with closing(Monitor(mixed.url(node), "test")) as monitor:
                until(lambda: (monitor.snapshot()["locks"] or {}).get("total") == 9, "the waits without standbys")
                rows = {row["name"]: row for row in monitor.find(Query())["names"]}
            assert (rows["gpus"]["permits"], rows["bill"]["job"]["succeeded"]) == ({"used": 2, "size": 2}, True)
            assert JobReader(mixed.url(node), "default", ["bill"]).read()["default", "bill"] > 0
        assert held[0].valid
