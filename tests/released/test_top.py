"""``vsync top`` and ``vsync web`` read the same snapshots, also from a daemon of the release."""

from __future__ import annotations

import pytest

from tests.released.cluster import Cluster, Package, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, last_release]


@pytest.mark.parametrize("node", "ab")
def test_top_in_a_mixed_cluster(mixed: Cluster, today: Package, node: str) -> None:
    words = "No request waits"
    text = until(lambda: words in (out := today.run("vsync", "top", "-u", mixed.url(node)).stdout) and out, words)
    assert "3 of 3 members" in text
    assert "  not " not in text
