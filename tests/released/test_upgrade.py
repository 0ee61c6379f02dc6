"""A cluster of a release is upgraded node by node while programs of both releases use its locks."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import dlm
from dlm import Flag, Mode
from tests.released.cluster import NAMES, Cluster, Package, first_release, last_release
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

TURNS = 6  #: that every worker makes in each mixture of releases


class Worker:
    """A client at a node, with the package of either release."""

    def __init__(self, cluster: Cluster, node: str, kind: str, package: Package) -> None:
        self.node = node
        self.name = f"{kind}-{node}"
        self._log = cluster.folder / f"{self.name}.worker"
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, Path(__file__).with_name("worker.py"), cluster.url(node), self.name],
                env=package.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                preexec_fn=die_with_parent(),
            )

    def said(self, what: str) -> list[Any]:
        """What it has told of one kind. A line that it is writing is not there yet."""
        lines = self._log.read_text().rpartition("\n")[0].splitlines()
        assert all(line.startswith("[") for line in lines), "\n".join(lines[-20:])
        return [rest for kind, *rest in map(json.loads, lines) if kind == what]

    def end(self) -> None:
        self._process.kill()
        self._process.wait()


@contextmanager
def at_work(cluster: Cluster, packages: dict[str, Package]) -> Iterator[list[Worker]]:
    """A worker of each release at each node."""
    workers: list[Worker] = []
    try:
        for node in NAMES:
            workers += [Worker(cluster, node, kind, package) for kind, package in packages.items()]
        yield workers
    finally:
        for worker in workers:
            worker.end()


def all_take_turns(workers: list[Worker]) -> None:
    """Every worker gets its locks, from now on, some more times."""
    before = {worker.name: len(worker.said("turn")) for worker in workers}
    for worker in workers:
        until(
            lambda worker=worker: len(worker.said("turn")) >= before[worker.name] + TURNS,
            f"{TURNS} more turns of {worker.name}, which lost {worker.said('loses')}",
        )


def leave_an_orphan(cluster: Cluster, node: str) -> None:
    """A persistent lock whose client has gone. It is in the way of others, and by that known to all nodes."""
    with dlm.connect(cluster.url(node)) as locks:
        locks.acquire(f"orphan/{node}", flags=Flag.PERSISTENT)
    other = NAMES[NAMES.index(node) - 1]
    with dlm.connect(cluster.url(other)) as locks:
        assert locks.try_lock(f"orphan/{node}") is None


def orphans(cluster: Cluster, node: str) -> set[str]:
    """The persistent locks that a node knows of."""
    with dlm.connect(cluster.url(node)) as locks:
        return {lock.name.decode()[-1] for lock in locks.ls("orphan/") if lock.holders}


def operate_across_releases(cluster: Cluster, upgraded: str, old: Package, today: Package) -> None:
    """Lockspace operations, breaks and multi-locks between an upgraded node and the last one, in both directions.

    Each client holds its locks at a daemon of the other release.
    """
    for package, here, there in ((old, upgraded, NAMES[-1]), (today, NAMES[-1], upgraded)):
        words = [Path(__file__).with_name("operations.py"), here + there, cluster.url(here), cluster.url(there)]
        done = subprocess.run(
            [sys.executable, *words], env=package.env, capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == 0, done.stderr


@last_release
@pytest.mark.alone  # a disk that others keep busy may delay a view change beyond the lease
@pytest.mark.timeout(400)
def test_a_rolling_upgrade_costs_only_the_clients_of_the_node_that_restarts(
    fresh: Cluster, old: Package, today: Package
) -> None:
    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    with at_work(fresh, {"old": old, "new": today}) as workers:
        all_take_turns(workers)
        for node in NAMES:
            leave_an_orphan(fresh, node)
        with dlm.connect(fresh.url("a")) as locks, locks.lock("plan") as held:
            held.value = b"step 7"
            held.release(wait=True)  # else the node may be told to leave before it has read the release
        for upgraded in NAMES:
            losses = {worker.name: len(worker.said("loses")) for worker in workers}
            fresh.leave(upgraded)
            fresh.start(upgraded, today)
            fresh.together()
            if upgraded != NAMES[-1]:
                operate_across_releases(fresh, upgraded, old, today)
            all_take_turns(workers)
            for worker in workers:
                lost = worker.said("loses")[losses[worker.name] :]
                assert bool(lost) == (worker.node == upgraded), (worker.name, lost)
            for node in NAMES:
                there = set(NAMES) - {upgraded}  # a node's own end with it
                until(lambda node=node, there=there: orphans(fresh, node) == there, f"orphans of {there} at {node}")
                with dlm.connect(fresh.url(node)) as locks, locks.lock("plan", mode=Mode.PR, timeout=20) as held:
                    assert (held.value, held.value_valid) == (b"step 7", True)
            for package, node in ((old, upgraded), (today, NAMES[-1])):  # each asks a daemon of the other release
                done = package.run("vsync", "status", "--url", fresh.url(node))
                assert done.returncode == 0, done.stderr
                assert "PRIMARY  3 of 3 votes" in done.stdout
            leave_an_orphan(fresh, upgraded)
        turns = [turn for worker in workers for turn in worker.said("turn")]
    for log in fresh.folder.glob("*.log"):
        assert not any(word in log.read_text() for word in ("Traceback", "diverged")), fresh.logs()
    for name in ("one", "two"):
        times = sorted((since, end, fence) for lock, fence, since, end in turns if lock == name)
        for (_, end, fence), (since, _, next_fence) in pairwise(times):
            assert end < since, "two holders at the same time"
            assert fence < next_fence
    with dlm.connect(fresh.url("c")) as locks:
        locks.acquire("orphan/c", flags=Flag.ORPHAN, timeout=20).release(wait=True)


@first_release
def test_a_ring_with_the_first_release_is_refused_with_advice(fresh: Cluster, old: Package, today: Package) -> None:
    """The old nodes go on undisturbed, and all form one ring once they have been stopped and upgraded."""
    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    with dlm.connect(fresh.url("a")) as locks, locks.lock("plan", timeout=20) as held:
        fresh.leave("c")
        fresh.start("c", today)
        advice = "runs release 0.1.0, which forms no ring with this release: run 0.2.0 on all nodes first"
        until(lambda: advice in (fresh.folder / "c.log").read_text(), "the advice in the log")
        until(lambda: advice in str(fresh.status("c")), "the advice in the status")
        found = json.loads(today.run("vsync", "check", "--json", "--url", fresh.url("c")).stdout)["findings"]
        assert any(row["remedy"].startswith("run 0.2.0 on all nodes first") for row in found), found
        assert not until(lambda: fresh.status("c")["view"], "a view")["primary"]
        assert held.wait_valid(20)
    for node in "ab":
        fresh.leave(node)
    for node in "ab":
        fresh.start(node, today)
    fresh.together()
    with dlm.connect(fresh.url("c")) as locks, locks.lock("plan", timeout=20) as after:
        assert after.fence > held.fence


@last_release
def test_a_cluster_is_not_adopted_beside_the_last_release(fresh: Cluster, old: Package, today: Package) -> None:
    """That node could not read the node list any more, whether it is a member or away."""

    def refusal() -> str:
        done = today.run("vsync", "adopt", "--url", fresh.url("a"))
        assert done.returncode == 1, done
        return done.stderr

    for node in NAMES:
        fresh.start(node, old if node == "c" else today)
    fresh.together()
    assert "only while all nodes are members, and upgraded" in refusal()
    fresh.leave("c")
    fresh.together("ab")
    assert "only while all nodes are members; start c" in refusal()
    fresh.start("c", old)
    fresh.together()
