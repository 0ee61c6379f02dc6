"""``vsync move`` while a managed cluster of the last release is upgraded."""

import json

import pytest

from tests.managed.hosts import Hosts
from tests.released.cluster import last_release

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]


def test_nodes_of_both_releases_move_and_learn_of_each_others_moves(old, today):
    with Hosts() as hosts:
        hosts.env = old.env
        hosts.three()
        hosts.stop("a")
        hosts.env = today.env
        hosts.start("a")
        hosts.together("abc")
        moved = {name: f"{hosts.address(name)}:7500" for name in "ab"}
        for name, package in (("a", today), ("b", old)):
            hosts.env = package.env
            hosts(name, "move", "--address", moved[name])
            hosts.together("abc")
        for name in "abc":
            rows = json.loads(hosts(name, "nodes", "--json"))["nodes"]
            assert {row["name"]: row["addresses"][0] for row in rows}.items() >= moved.items()
