"""``vsync check`` in a cluster that is half upgraded."""

from __future__ import annotations

import json

import pytest

from tests.released.cluster import first_release, until

pytestmark = [pytest.mark.live, pytest.mark.long, first_release]


@pytest.mark.parametrize(("node", "words"), [("a", "too old to report"), ("b", "an older release at a")])
def test_the_old_node_is_named_and_raises_no_other_alarm(mixed, today, node, words):
    def named():
        rows = json.loads(today.run("vsync", "check", "--json", "--url", mixed.url(node)).stdout)["findings"]
        checks = {row["check"] for row in rows} - {"pauses", "disk"}  # of a busy machine
        return words in str(rows) and checks == {"versions"}

    until(named, words)
