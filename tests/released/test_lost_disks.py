"""One upgraded node with an empty disk makes the members of the last release wait for the keep time, too."""

from __future__ import annotations

import pytest

from tests.released.cluster import NAMES, Cluster, Package, last_release

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

KEEP_MS = 600_000


@last_release
def test_old_members_wait_for_the_keep_time_of_a_new_one(fresh: Cluster, old: Package, today: Package) -> None:
    config = fresh.folder / "cluster.toml"
    config.write_text(f"{config.read_text()}\n[timing]\nkeep_ms = {KEEP_MS}\n")
    for node in NAMES:
        fresh.start(node, today if node == "c" else old)
    fresh.together()
    for node in NAMES:
        assert fresh.status(node)["services"]["dlm"]["grants_wait_ms"] > KEEP_MS / 2
