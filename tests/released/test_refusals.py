"""A node that is older than the last release cannot join a ring, and the operator is told what to do."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

import dlm
from tests.released.cluster import FIRST, LIMIT_S, NAMES, SECOND, THIRD, Cluster, Package, for_releases
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

CALLED = {FIRST: "release 0.1.0", SECOND: "the first build of 0.2.0 (without vsync init)"}
REMEDY = "install this release on that node"


def check_advice(cluster: Cluster, node: str, release: Path, today: Package) -> None:
    """The log, the status and ``vsync check`` of an upgraded node say why it refuses a node of ``release``."""
    advice = f"runs {CALLED[release]}, which forms no ring with this release: {REMEDY}"
    until(lambda: advice in (cluster.folder / f"{node}.log").read_text(), "the advice in the log")
    until(lambda: advice in str(cluster.status(node)), "the advice in the status")
    found = json.loads(today.run("vsync", "check", "--json", "--url", cluster.url(node)).stdout)["findings"]
    assert any(row["remedy"].startswith(REMEDY) for row in found), found


@for_releases(*CALLED)
def test_an_upgrade_that_skips_a_release_is_refused(
    release: Path, fresh: Cluster, old: Package, today: Package
) -> None:
    """The old nodes continue undisturbed, and all form one ring once they have been stopped and upgraded."""
    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    with dlm.connect(fresh.url("a")) as locks, locks.lock("plan", timeout=20) as held:
        fresh.leave("c")
        fresh.start("c", today)
        check_advice(fresh, "c", release, today)
        assert not until(lambda: fresh.status("c")["view"], "a view")["primary"]
        assert held.wait_valid(20)
    for node in "ab":
        fresh.leave(node)
    for node in "ab":
        fresh.start(node, today)
    fresh.together()
    with dlm.connect(fresh.url("c")) as locks, locks.lock("plan", timeout=20) as after:
        assert after.fence > held.fence


@for_releases(SECOND)
def test_an_old_node_is_still_refused_after_the_keep_time_went_back_to_zero(
    release: Path, fresh: Cluster, old: Package, today: Package
) -> None:
    """The table still has a kept lock, which that node could not read: it would vote, but grant nothing."""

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
        check_advice(fresh, "a", release, today)
        fresh.together("ab")
        assert not until(lambda: fresh.status("c").get("view"), "a view")["primary"]
        assert held.wait_valid(LIMIT_S)


@for_releases(SECOND)
def test_a_node_of_the_last_release_does_not_bring_an_older_one_into_the_ring(
    release: Path, fresh: Cluster, installed: Callable[[Path], Package], today: Package
) -> None:
    """Node b accepts both of the others. It may form a ring with either, and must still grant locks."""
    fresh.start("a", installed(release))
    fresh.start("b", installed(THIRD))
    fresh.start("c", installed(THIRD))
    fresh.together()
    fresh.leave("c")
    fresh.start("c", today)
    check_advice(fresh, "c", release, today)
    with dlm.connect(fresh.url("b")) as locks, locks.lock("plan", timeout=LIMIT_S):
        view = until(lambda: fresh.status("c")["view"], "a view")
        assert "a" not in [member["name"] for member in view["members"]]


def fences(cluster: Cluster, node: str) -> list[int]:
    """Return the fencing tokens of the holders of ``plan`` that are not parked."""
    with dlm.connect(cluster.url(node)) as locks:
        return [each.fence for row in locks.ls("plan") for each in row.holders if not each.parked]
