"""A cluster of a release is upgraded node by node while programs of both releases use its locks."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import dlm
import vsync
from dlm import Flag, Mode
from tests.live.programs import python
from tests.live.replica_fleet import SHARED, Fleet
from tests.managed.hosts import Hosts
from tests.released.cluster import LAST, NAMES, Cluster, Package, last_release, version_of
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

TURNS = 6  #: that every worker makes in each mixture of releases
MANY = 1000  #: locks in one session

LOGGED_LOSS = re.compile(r"(lock '.*\) was|\d+ locks were) lost: ")  #: the library writes these to standard error


class Worker:
    """A client at a node, with the package of either release."""

    def __init__(self, cluster: Cluster | Hosts, node: str, kind: str, package: Package) -> None:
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
        lines = [line for line in lines if not LOGGED_LOSS.match(line)]
        assert all(line.startswith("[") for line in lines), "\n".join(lines[-20:])
        return [rest for kind, *rest in map(json.loads, lines) if kind == what]

    def end(self) -> None:
        self._process.kill()
        self._process.wait()


@contextmanager
def at_work(cluster: Cluster | Hosts, packages: dict[str, Package]) -> Iterator[list[Worker]]:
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


def check_turns(turns: list[Any]) -> None:
    """The workers never held a lock simultaneously, and its fencing tokens rose."""
    for name in ("one", "two"):
        times = sorted((since, end, fence) for lock, fence, since, end in turns if lock == name)
        for (_, end, fence), (since, _, next_fence) in pairwise(times):
            assert end < since, "two holders at the same time"
            assert fence < next_fence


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


@pytest.fixture
def managed(old: Package, today: Package, transport: str) -> Iterator[Hosts]:
    """Three nodes made by the release's ``vsync init`` and ``join``. A node that is restarted is upgraded."""
    with Hosts() as hosts:
        hosts.env = old.env
        hosts.three("--transport", transport)
        hosts.together(NAMES)
        until(lambda: hosts.votes("a") == dict.fromkeys(NAMES, 1), "a vote for each node")
        hosts.env = today.env
        yield hosts
        print(hosts.logs())
        for log in hosts.folder.glob("*/vsyncd.log"):
            assert not any(word in log.read_text() for word in ("Traceback", "diverged"))


@contextmanager
def holding(hosts: Hosts, package: Package, sessions: list[tuple[str, int, str]]) -> Iterator[Callable[[], None]]:
    """Run ``holder.py`` for each node, number of locks and kind. Yield a function that checks all their locks."""

    def table(node: str) -> dict[str, list[tuple[int, bool]]]:
        with dlm.connect(hosts.url(node)) as locks:
            rows = locks.ls(f"held/{node}/", limit=None)
        return {row.name.decode(): [(each.fence, each.parked) for each in row.holders] for row in rows}

    def all_valid(program: subprocess.Popen[str]) -> bool:
        print(file=program.stdin, flush=True)
        report = json.loads(program.stdout.readline())
        assert not report["lost"]
        return report["valid"]

    def check() -> None:
        for program in programs:
            until(lambda program=program: all_valid(program), "valid locks")
        for node in NAMES:
            until(lambda node=node: table(node) == granted[node], f"all locks resumed at {node}, with their tokens")

    programs, granted = [], {node: {} for node in NAMES}
    with ExitStack() as stack:
        for number, (node, count, kind) in enumerate(sessions):
            words = (
                Path(__file__).with_name("holder.py"),
                hosts.url(node),
                f"held/{node}/{number}",
                str(count),
                kind,
            )
            programs.append(stack.enter_context(python(*words, env=package.env, stdin=subprocess.PIPE)))
            fences = json.loads(programs[-1].stdout.readline())
            assert len(fences) == count
            granted[node] |= {name: [(fence, False)] for name, fence in fences.items()}
        check()
        yield check
        for program in programs:
            program.communicate(timeout=90)
            assert program.returncode == 0


def upgrade(hosts: Hosts, node: str) -> None:
    hosts.stop(node)
    hosts.start(node)
    hosts.together(NAMES)


def check_pending_upgrade(hosts: Hosts, at: str, pending: str) -> None:
    """``vsync status`` and ``vsync check`` name exactly the nodes in ``pending``."""
    versions = [version_of(LAST) if node in pending else vsync.__version__ for node in NAMES]
    until(lambda: [row.get("version") for row in hosts.status(at)["facts"]] == versions, f"the versions {versions}")
    advice = [f"{', '.join(pending)} to {vsync.__version__}"] if pending else []
    assert re.findall(r"Upgrade (.*\S)", hosts(at, "status")) == advice
    findings = json.loads(hosts.attempt(at, "check", "--json").stdout)["findings"]
    remedies = [row["remedy"] for row in findings if row["check"] == "versions"]
    assert remedies == [f"upgrade {each}, one node at a time" for each in advice]


@last_release
@pytest.mark.alone  # each restart must fit into the keep time of ``vsync init``
@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", ["zmq", "udp"])
def test_a_rolling_upgrade_of_a_managed_cluster_loses_no_lock_and_no_replicated_state(
    managed: Hosts, old: Package, today: Package
) -> None:
    """The settings are those of ``vsync init``. Each node also has the only copy of one replicated state."""
    sessions = [(node, *locks) for node in NAMES for locks in ((MANY, "kept"), (20, "default"))]
    with (
        holding(managed, old, sessions) as check_locks,
        at_work(managed, {"old": old, "new": today}) as workers,
        Fleet() as fleet,
    ):
        for node, kind, library in (("a", "threads", old), ("b", "asyncio", old), ("c", "threads", today)):
            fleet.start(kind, managed.url(node), (*SHARED, f"idle-{node}"), library.env)
        fleet.fill()
        all_take_turns(workers)
        for done, node in enumerate(NAMES, 1):
            upgrade(managed, node)
            check_locks()
            all_take_turns(workers)
            fleet.wait_for_progress()
            fleet.wait_until_current()
            check_pending_upgrade(managed, node, NAMES[done:])
        fleet.verify()
        for worker in workers:
            assert (worker.said("loses"), len(worker.said("begins"))) == ([], 1), worker.name
        check_turns([turn for worker in workers for turn in worker.said("turn")])


@last_release
@pytest.mark.alone
@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", ["zmq"])
def test_a_busy_node_loses_no_lock_in_a_rolling_upgrade(managed: Hosts, old: Package) -> None:
    """The old daemon must make them all kept locks while it stops, with the timers of ``vsync init``."""
    with holding(managed, old, [("b", MANY, "default")] * 10) as check_locks:
        for node in NAMES:
            upgrade(managed, node)
            check_locks()


@last_release
@pytest.mark.alone  # a disk that others keep busy may delay a view change beyond the lease
@pytest.mark.timeout(400)
def test_without_a_keep_time_an_upgrade_costs_only_the_clients_of_the_node_that_restarts(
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
    check_turns(turns)
    with dlm.connect(fresh.url("c")) as locks:
        locks.acquire("orphan/c", flags=Flag.ORPHAN, timeout=20).release(wait=True)
