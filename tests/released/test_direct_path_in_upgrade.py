"""A node of the last release has no direct path, and is reached over TCP."""

import pytest

import dlm
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


def test_only_upgraded_nodes_use_the_direct_path(mixed):
    def paths(node):
        return {row["name"]: row["path"] for row in mixed.status(node)["transport"]["links"]}

    until(lambda: paths("b") == {"a": "tcp", "c": "direct"} and paths("c") == {"a": "tcp", "b": "direct"}, "paths")
    fences = []
    for node in NAMES * 3:
        with dlm.connect(mixed.url(node)) as locks, locks.lock("plan", timeout=LIMIT_S) as held:
            fences.append(held.fence)
    assert fences == sorted(set(fences))
    assert mixed.status("b")["io"]["frames_direct"] > 0
    assert mixed.status("a")["io"]["link_frames_bad"] == mixed.status("a")["io"]["auth_failures"] == 0
