"""``vsync move`` while a managed cluster of the last release is upgraded."""

import pytest

from tests.managed.hosts import Hosts
from tests.released.cluster import managed_releases

pytestmark = [pytest.mark.live, pytest.mark.long, managed_releases]


def test_a_move_is_refused_while_an_old_node_runs_and_an_absent_one_learns_of_it(old):
    with Hosts() as hosts:
        new_modules = hosts.env.get("PYTHONPATH", "")
        hosts.env["PYTHONPATH"] = str(old.modules)
        hosts.three()
        hosts.env["PYTHONPATH"] = new_modules
        for name in "ab":
            hosts.stop(name)
            hosts.start(name)
            hosts.together("abc")
        move = "move", f"a={hosts.address('a')}:7500"
        assert "upgrade all nodes first" in hosts.refusal("a", *move)
        hosts.stop("c")
        hosts.stop("a")  # a running member refuses a move that ends the quorum
        for name in "ab":
            hosts(name, *move)
        hosts.together("ab")
        hosts.env["PYTHONPATH"] = str(old.modules)
        hosts.start("c")
        hosts.together("abc")
