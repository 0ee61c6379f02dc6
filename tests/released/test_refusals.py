"""A node that is older than the last release cannot join a ring, and the operator is told what to do."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

import dlm
from tests.released.cluster import FIFTH, LAST, LIMIT_S, NAMES, RELEASES, THIRD, Cluster, Package, for_releases
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

REMEDY = "upgrade all nodes to 0.5.0 first"


def check_advice(cluster: Cluster, node: str, today: Package) -> None:
    """The log, ``vsync status`` and ``vsync check`` of an upgraded node say what to do about an older node."""
    until(lambda: REMEDY in (cluster.folder / f"{node}.log").read_text(), "the advice in the log")
    until(lambda: REMEDY in str(cluster.status(node)), "the advice in the status")
    assert REMEDY in " ".join(today.run("vsync", "status", "--url", cluster.url(node)).stdout.split())
    found = json.loads(today.run("vsync", "check", "--json", "--url", cluster.url(node)).stdout)["findings"]
    assert any(row["code"] == "release_too_old" and row["remedy"].startswith(REMEDY) for row in found), found


@for_releases(*RELEASES[:-1])
@pytest.mark.parametrize("transport", ["zmq", "udp"])
def test_an_upgrade_that_skips_a_release_is_refused(
    fresh: Cluster, old: Package, today: Package, transport: str
) -> None:
    """The old nodes continue undisturbed, and all form one ring once they have been stopped and upgraded."""
    fresh.configure("[cluster]\n", f'[cluster]\ntransport = "{transport}"\n')
    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    with dlm.connect(fresh.url("a")) as locks, locks.lock("plan", timeout=20) as held:
        fresh.leave("c")
        fresh.start("c", today)
        check_advice(fresh, "c", today)
        assert not until(lambda: fresh.status("c")["view"], "a view")["primary"]
        assert held.wait_valid(20)
    for node in "ab":
        fresh.leave(node)
    for node in "ab":
        fresh.start(node, today)
    fresh.together()
    with dlm.connect(fresh.url("c")) as locks, locks.lock("plan", timeout=20) as after:
        assert after.fence > held.fence


@for_releases(FIFTH)
@pytest.mark.parametrize("old_first", [False, True])
def test_an_old_node_with_the_same_wire_version_does_not_join_upgraded_ones(
    fresh: Cluster, old: Package, today: Package, old_first: bool
) -> None:
    """It accepts them, so only they refuse. The upgrade of that node is all that is needed."""
    for node in NAMES:  # the first primary view needs all nodes
        fresh.start(node, old)
    fresh.together()
    for node in NAMES:
        fresh.leave(node)
    if old_first:
        fresh.start("c", old)
        until(lambda: fresh.status("c").get("view"), "a view")
    for node in "ab":
        fresh.start(node, today)
    fresh.together("ab")
    with dlm.connect(fresh.url("a")) as locks, locks.lock("plan", timeout=LIMIT_S) as held:
        if not old_first:
            fresh.start("c", old)
        check_advice(fresh, "a", today)
        fresh.together("ab")
        assert not until(lambda: fresh.status("c").get("view"), "a view")["primary"]
        fresh.leave("c")
        fresh.start("c", today)
        fresh.together()
        assert held.wait_valid(LIMIT_S)


@for_releases(THIRD)
def test_an_old_node_is_still_refused_after_the_keep_time_went_back_to_zero(
    fresh: Cluster, old: Package, today: Package
) -> None:
    """The refusal does not depend on the settings, and does not disturb the holder of a kept lock."""

    def set_keep_time(value: str) -> None:
        done = today.run("vsync", "config", "set", f"timing.keep_ms={value}", "--url", fresh.url("a"))
        assert done.returncode == 0, done.stderr
        fresh.together()

    for node in NAMES:
        fresh.start(node, today)
    fresh.together()
    with dlm.connect(fresh.url("a")) as locks:
        locks.acquire("ready", timeout=LIMIT_S).release(wait=True)
    set_keep_time("60s")
    with dlm.connect(fresh.url("a")) as locks, locks.lock("plan", keep=True, timeout=LIMIT_S) as held:
        until(lambda: held.kept, "a kept lock")
        set_keep_time("0")
        for node in "ab":  # after a restart, a node does not remember that there was a keep time
            fresh.leave(node)
            fresh.start(node, today)
            fresh.together()
            until(lambda node=node: fences(fresh, node) == [held.fence], f"the resumed lock at {node}")
        fresh.leave("c")
        fresh.start("c", old)
        check_advice(fresh, "a", today)
        fresh.together("ab")
        assert not until(lambda: fresh.status("c").get("view"), "a view")["primary"]
        assert held.wait_valid(LIMIT_S)


@for_releases(RELEASES[-2])
def test_a_node_of_the_last_release_does_not_bring_an_older_one_into_the_ring(
    release: Path, fresh: Cluster, installed: Callable[[Path], Package], today: Package
) -> None:
    """Node b accepts both of the others. It may form a ring with either, and must still grant locks."""
    fresh.start("a", installed(release))
    fresh.start("b", installed(LAST))
    fresh.start("c", installed(LAST))
    fresh.together()
    fresh.leave("c")
    fresh.start("c", today)
    check_advice(fresh, "c", today)
    with dlm.connect(fresh.url("b")) as locks, locks.lock("plan", timeout=LIMIT_S):
        view = until(lambda: fresh.status("c")["view"], "a view")
        assert "a" not in [member["name"] for member in view["members"]]


def fences(cluster: Cluster, node: str) -> list[int]:
    """Return the fencing tokens of the holders of ``plan`` that are not parked."""
    with dlm.connect(cluster.url(node)) as locks:
        return [each.fence for row in locks.ls("plan") for each in row.holders if not each.parked]
