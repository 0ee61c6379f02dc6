"""The direct path between a node of the last release and upgraded ones."""

import pytest

import dlm
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_nodes_of_both_releases_use_the_direct_path(mixed):
    def paths(node):
        return [row["path"] for row in mixed.status(node)["transport"]["links"]]

    until(lambda: all(paths(node) == ["direct"] * 2 for node in NAMES), "direct paths")
    fences = []
    for node in NAMES * 3:
        with dlm.connect(mixed.url(node)) as locks, locks.lock("plan", timeout=LIMIT_S) as held:
            fences.append(held.fence)
    assert fences == sorted(set(fences))
    for node in NAMES:
        counters = mixed.status(node)["io"]
        assert counters["frames_direct"] > 0
        assert counters["link_frames_bad"] == counters["auth_failures"] == 0
