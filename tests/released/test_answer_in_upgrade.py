"""The setting ``locks.answer`` with real nodes of the last release, which cannot read it."""

import pytest

import dlm
from tests.released.cluster import LAST, LIMIT_S, for_releases
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


@for_releases(LAST)
def test_a_cluster_opts_in_only_after_its_last_node_is_upgraded(release, fresh, old, today):
    def opt_in():
        return today.run("vsync", "config", "set", "locks.answer=stable", "--url", fresh.url("a"))

    for node, package in zip("abc", (today, today, old), strict=True):
        fresh.start(node, package)
    fresh.together()
    with dlm.connect(fresh.url("a")) as locks, locks.lock("plan", timeout=LIMIT_S) as held:
        assert "upgrade all nodes first" in opt_in().stderr
        fresh.leave("c")
        until(lambda: len(fresh.status("a")["view"]["members"]) == 2, "a view without c")
        assert "only while all nodes are members" in opt_in().stderr
        fresh.start("c", today)
        fresh.together()
        assert locks.spaces()[0].answer == "delivery"
        opt_in().check_returncode()
        until(lambda: locks.spaces()[0].answer == "stable", "the new answer")
        assert held.wait_valid(LIMIT_S)
        assert "stable" in old.run("vsync", "config", "show", "--url", fresh.url("a")).stdout
