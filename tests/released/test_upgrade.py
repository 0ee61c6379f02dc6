"""A cluster of the last release is upgraded node by node, and goes back, while programs of both releases use it."""

from __future__ import annotations

import json
import math
import os
import re
import select
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import pytest

import dlm
import vsync
from dlm import Flag, Mode
from tests.live.programs import python
from tests.live.replica_fleet import Fleet
from tests.managed.hosts import Hosts
from tests.managed.seeded import SeededHosts
from tests.released.cluster import (
    LAST,
    LIMIT_S,
    NAMES,
    Cluster,
    Package,
    check_logs,
    has_operator_rights,
    version_of,
)
from tests.released.user import SPACE
from tests.timers import timers_ms
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = pytest.mark.live

TURNS = 6  #: that every worker makes in each mixture of releases
MANY = 1000  #: locks in one session
KEEP_MS = 60_000  #: a busy machine starts a daemon slowly
HOLDER, OPERATIONS, USER = (Path(__file__).with_name(name) for name in ("holder.py", "operations.py", "user.py"))

#: The library writes these to standard error.
LOGGED_LOSS = re.compile(r"(lock '.*\) was|\d+ locks were) lost: |still trying to connect: ")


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
    with closing(dlm.connect(cluster.url(node))) as locks:
        locks.acquire(f"orphan/{node}", flags=Flag.PERSISTENT)
    other = NAMES[NAMES.index(node) - 1]
    with dlm.connect(cluster.url(other)) as locks:
        assert locks.try_lock(f"orphan/{node}") is None


def orphans(cluster: Cluster, node: str) -> set[str]:
    """The persistent locks that a node knows of."""
    with dlm.connect(cluster.url(node)) as locks:
        return {lock.name.decode()[-1] for lock in locks.ls("orphan/") if lock.holders}


def operate_across_releases(cluster: Cluster | Hosts, upgraded: str, old: Package, today: Package) -> None:
    """Each library uses every feature at a daemon of the other release, with a partner at one of its own."""
    for package, here, there in ((old, upgraded, NAMES[-1]), (today, NAMES[-1], upgraded)):
        command = [sys.executable, OPERATIONS, here + there, cluster.url(here), cluster.url(there)]
        done = subprocess.run(command, env=package.env, capture_output=True, text=True, timeout=100)
        assert done.returncode == 0, done.stderr
        for words in ("vsync status", "vsync nodes", "vsync groups", "vsync config show", "dlm ls", "dlm space ls"):
            done = package.run(*words.split(), "--url", cluster.url(here))
            assert done.returncode == 0, done.stderr


@pytest.fixture
def managed(old: Package, today: Package, transport: str) -> Iterator[Hosts]:
    """Three nodes made by the release's ``vsync init`` and ``join``. A node that is restarted is upgraded."""
    with Hosts() as hosts:
        hosts.env = old.env
        hosts.three("--transport", transport, *(("--timers", "calm") if timers_ms() else ()))
        hosts.together(NAMES)
        until(lambda: hosts.votes("a") == dict.fromkeys(NAMES, 1), "a vote for each node")
        hosts.env = today.env
        yield hosts
        print(hosts.logs())
        check_logs(hosts.folder)


@contextmanager
def holding(hosts: Hosts, package: Package, sessions: list[tuple[str, int, str]]) -> Iterator[Callable[[], None]]:
    """Run ``holder.py`` for each node, number of locks and kind. Yield a function that checks all their locks."""

    def table(node: str) -> dict[str, list[tuple[int, bool]]]:
        with closing(dlm.connect(hosts.url(node))) as locks:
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
            words = HOLDER, hosts.url(node), f"held/{node}/{number}", str(count), kind
            programs.append(stack.enter_context(python(*words, env=package.env, stdin=subprocess.PIPE)))
            fences = json.loads(programs[-1].stdout.readline())
            assert len(fences) == count
            granted[node] |= {name: [(fence, False)] for name, fence in fences.items()}
        check()
        yield check
        for program in programs:
            program.communicate(timeout=90)
            assert program.returncode == 0


def restart(hosts: Hosts, node: str) -> None:
    """Restart a node with the release in ``hosts.env``."""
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


class Users:
    """Copies of ``user.py``, and the checks of what they have been granted."""

    def __init__(self, stack: ExitStack, places: dict[str, tuple[Package, str]]) -> None:
        self._programs = {
            name: stack.enter_context(
                python(USER, url, name, str(len(places)), env=package.env, stdin=subprocess.PIPE)
            )
            for name, (package, url) in places.items()
        }
        self.grants = dict(zip(places, self._call("grants"), strict=True))
        self._steps = self._last_fence = 0

    def _call(self, *call: object) -> list[Any]:
        for program in self._programs.values():
            print(json.dumps(call), file=program.stdin, flush=True)
        results = []
        for name, program in self._programs.items():
            assert select.select([program.stdout], [], [], 120)[0], f"{name} does not answer {call}"
            line = program.stdout.readline()
            assert line, f"{name} has failed in {call}"
            results.append(json.loads(line))
        return results

    def check_grants(self, url: str) -> None:
        """The node has every lock and every term with its first fencing token."""
        granted = {name: [(fence, False)] for each in self.grants.values() for name, fence in each["locks"].items()}

        def table() -> dict[str, list[tuple[int, bool]]]:
            rows = locks.ls("held/", limit=None, fresh=True)
            return {row.name.decode(): [(each.fence, each.parked) for each in row.holders] for row in rows}

        with closing(dlm.connect(url, space=SPACE)) as locks:
            until(lambda: table() == granted, "all locks resumed, with their tokens")
            for name, grants in self.grants.items():
                assert locks.try_lock(f"held/{name}/limited") is None
                leader = locks.election(f"leader/{name}").leader()
                assert (leader.identity, leader.term) == (name, grants["term"])

    def step(self) -> None:
        """All meet at a barrier, share a permit, offer the job of a new day, count, and talk in a group."""
        results, count = self._call("step", self._steps), len(self._programs)
        seats, fences, runs, counts = (
            sorted(each[key] for each in results) for key in ("seat", "single", "runs", "count")
        )
        assert seats == list(range(count))
        assert all(earlier < later for earlier, later in pairwise([self._last_fence, *fences]))
        assert sum(runs) == 1
        assert counts == [self._steps * count + number + 1 for number in range(count)]
        (heard,) = {tuple(each["heard"]) for each in results}
        assert sorted(heard) == sorted(self._programs)
        self._steps, self._last_fence = self._steps + 1, fences[-1]

    def finish(self) -> None:
        """Two holders at a time, or a lost value block, would have repeated the number of a turn."""
        numbers, fences = zip(*sorted(turn for turns in self._call("finish") for turn in turns), strict=True)
        assert list(numbers) == list(range(1, len(numbers) + 1))
        assert list(fences) == sorted(set(fences))


def add_remote_user(hosts: Hosts) -> str:
    """Return the URL of a remote client, which owns a private lockspace that the local programs may open too."""
    user = (str(os.getuid()), "--operator") if os.getuid() else ("4244",)  # the user of a daemon is an operator
    hosts("a", "clients", "add", "remote", "--user", *user)
    url = f"vsync://{','.join(map(hosts.address, NAMES))}?key={hosts.folder}/remote.key"
    hosts.together(NAMES)
    with closing(dlm.connect(url, patience=LIMIT_S)) as locks:
        locks.create_space(SPACE, permissions=0o600)
    return url


@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", [pytest.param("zmq", marks=pytest.mark.smoke), "udp"])
def test_a_rolling_upgrade_of_a_managed_cluster_loses_no_lock_and_no_replicated_state(
    managed: Hosts, old: Package, today: Package
) -> None:
    """Then all nodes go back. Local and remote programs of both releases use every feature in each mixture."""
    with vsync.connect(managed.url("a")) as client:
        client.change_settings({"timing.keep_ms": KEEP_MS}, timeout=LIMIT_S)
    remote, settings = add_remote_user(managed), settings_at(managed.url("a"))
    places = {
        "old": (old, managed.url("a")),
        "new": (today, managed.url("b")),
        "old-remote": (old, remote),
        "new-remote": (today, remote),
    }
    with ExitStack() as stack, Fleet() as fleet:
        users = Users(stack, places)
        assert [each["version"] for each in users.grants.values()] == [version_of(LAST), vsync.__version__] * 2
        assert sorted(each["permit"] for each in users.grants.values()) == list(range(len(places)))
        fleet.start("threads", managed.url("c"), env=old.env)
        fleet.start("asyncio", managed.url("a"), env=today.env)
        fleet.start("asyncio", remote, env=old.env)
        fleet.fill()
        users.step()
        pending = set(NAMES)
        for package, node in [*((today, node) for node in NAMES), *((old, node) for node in "bca")]:
            managed.env = package.env
            restart(managed, node)
            pending ^= {node}
            users.check_grants(managed.url(node))
            users.step()
            fleet.wait_for_progress()
            fleet.wait_until_current()
            assert settings_at(managed.url(node)) == settings
            if package is today and node != "b":
                check_pending_upgrade(managed, "a", "".join(sorted(pending)))
        assert {row["version"] for row in managed.status("a")["facts"]} == {version_of(LAST)}
        users.finish()
        fleet.verify()


@pytest.mark.alone
@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", ["zmq"])
def test_a_busy_node_loses_no_lock_in_a_rolling_upgrade(managed: Hosts, old: Package) -> None:
    """The old daemon must make them all kept locks while it stops, with the timers of ``vsync init``."""
    with holding(managed, old, [("b", MANY, "default")] * 10) as check_locks:
        for node in NAMES:
            restart(managed, node)
            check_locks()


@pytest.mark.timeout(400)
def test_without_a_keep_time_an_upgrade_costs_only_the_clients_of_the_node_that_restarts(
    fresh: Cluster, old: Package, today: Package
) -> None:
    fresh.configure("[timing]", "[timing]\nkeep_ms = 0")
    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    with at_work(fresh, {"old": old, "new": today}) as workers:
        all_take_turns(workers)
        for node in NAMES:
            leave_an_orphan(fresh, node)
        with closing(dlm.connect(fresh.url("a"))) as locks, locks.lock("plan") as held:
            held.value = b"step 7"
            held.release(wait=True)  # else the node may be told to leave before it has read the release
        for upgraded in NAMES:
            losses = {worker.name: len(worker.said("loses")) for worker in workers}
            fresh.leave(upgraded)
            fresh.start(upgraded, today)
            fresh.together()
            if upgraded == "b":
                operate_across_releases(fresh, upgraded, old, today)
            all_take_turns(workers)
            for worker in workers:
                lost = worker.said("loses")[losses[worker.name] :]
                assert bool(lost) == (worker.node == upgraded), (worker.name, lost)
            for node in NAMES:
                there = set(NAMES) - {upgraded}  # a node's own end with it
                until(lambda node=node, there=there: orphans(fresh, node) == there, f"orphans of {there} at {node}")
                with (
                    closing(dlm.connect(fresh.url(node))) as locks,
                    locks.lock("plan", mode=Mode.PR, timeout=20) as held,
                ):
                    assert (held.value, held.value_valid) == (b"step 7", True)
            for package, node in ((old, upgraded), (today, NAMES[-1])):  # each asks a daemon of the other release
                done = package.run("vsync", "status", "--url", fresh.url(node))
                assert done.returncode == 0, done.stderr
                assert "PRIMARY  3 of 3 votes" in done.stdout
            leave_an_orphan(fresh, upgraded)
        turns = [turn for worker in workers for turn in worker.said("turn")]
    check_turns(turns)
    with dlm.connect(fresh.url("c")) as locks:
        locks.acquire("orphan/c", flags=Flag.ORPHAN, timeout=20).release(wait=True)


def start(cluster: Cluster, packages: dict[str, Package]) -> None:
    for node, package in packages.items():
        cluster.start(node, package)
    cluster.together("".join(packages))


def configure(cluster: Cluster, command: Package, setting: str) -> None:
    done = command.run("vsync", "config", "set", setting, "--url", cluster.url("a"))
    assert done.returncode == 0, done.stderr


def set_keep_time(cluster: Cluster, command: Package, nodes: str = NAMES) -> None:
    """After the start, because a cluster with empty disks would wait for the keep time of its files."""
    configure(cluster, command, f"timing.keep_ms={KEEP_MS}")
    until(lambda: all(cluster.status(node)["services"]["dlm"]["keep_ms"] == KEEP_MS for node in nodes))
    cluster.together(nodes)


def holders(cluster: Cluster, node: str) -> list[tuple[int, bool]]:
    with dlm.connect(cluster.url(node)) as locks:
        return [(each.fence, each.parked) for row in locks.ls("held/") for each in row.holders]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("policy", ["majority", "last_man_standing", "none", "two_node"])
def test_a_static_cluster_loses_no_lock_in_an_upgrade_and_on_its_way_back(
    fresh: Cluster, old: Package, today: Package, policy: str
) -> None:
    nodes, unsafe = "ab" if policy == "two_node" else NAMES, str(policy in ("two_node", "none")).lower()
    fresh.configure("[daemon]", f'[quorum]\npolicy = "{policy}"\nunsafe = {unsafe}\n[daemon]')
    if "c" not in nodes:
        third = re.search(r"\[\[nodes]]\nid = 3\n.*\n.*\n", (fresh.folder / "cluster.toml").read_text())
        fresh.configure(third[0], "")
    start(fresh, dict.fromkeys(nodes, old))
    set_keep_time(fresh, today, nodes)
    with dlm.connect(fresh.url("a")) as a, dlm.connect(fresh.url("b")) as b:
        held = [a.acquire("held/a", keep=True, timeout=LIMIT_S), b.acquire("held/b", max_hold=600, timeout=LIMIT_S)]
        for package, answer in ((today, "delivery"), (old, "stable")):
            for node in nodes:
                fresh.leave(node)
                fresh.start(node, package)
                fresh.together(nodes)
                assert all(each.wait_valid(LIMIT_S) for each in held)
                until(lambda: holders(fresh, "a") == [(each.fence, False) for each in held], "both locks resumed")
                if node == "a":  # the command of the other release changes a setting in the mixed ring
                    configure(fresh, old if package is today else today, f"locks.answer={answer}")
                    fresh.together(nodes)
                    until(lambda answer=answer: a.spaces()[0].answer == b.spaces()[0].answer == answer, answer)


def settings_at(url: str) -> tuple[int, int, str]:
    """The lease, the keep time and the answer that are in effect."""
    with vsync.connect(url) as session:
        settings = session.settings()["settings"]
    return settings["timing.lease_ms"], settings["timing.keep_ms"], settings["locks.answer"]


@pytest.mark.timing
def test_the_default_settings_of_a_static_cluster_stay_in_an_upgrade_and_on_its_way_back(
    fresh: Cluster, old: Package, today: Package
) -> None:
    start(fresh, dict.fromkeys(NAMES, old))
    with closing(dlm.connect(fresh.url("a"))) as locks:
        held = locks.acquire("held/a", timeout=LIMIT_S)
        for package, node in product((today, old), NAMES):
            fresh.leave(node)
            fresh.start(node, package)
            fresh.together()
            assert held.wait_valid(LIMIT_S)
            until(lambda: holders(fresh, "a") == [(held.fence, False)], "the lock with its token")
            assert {settings_at(fresh.url(name)) for name in NAMES} == {(2000, 10_000, "stable")}
            with vsync.connect(fresh.url(node)) as session:
                assert not session.settings()["differ"]


@pytest.mark.timing
@pytest.mark.timeout(300)
def test_a_mixed_ring_uses_the_direct_path_and_excludes_a_paused_node(
    fresh: Cluster, old: Package, today: Package
) -> None:
    def is_direct(node: str) -> bool:
        return [row["path"] for row in fresh.status(node)["transport"]["links"]] == ["direct"] * 2

    fresh.configure("[daemon]", '[quorum]\npolicy = "last_man_standing"\n[daemon]')
    start(fresh, {"a": old, "b": old, "c": today})
    until(lambda: all(map(is_direct, NAMES)), "direct paths")
    for paused, healthy in (("c", "ab"), ("a", "bc")):
        with fresh.paused(paused):
            fresh.together(healthy)
            with dlm.connect(fresh.url("b")) as locks:
                locks.acquire(f"without {paused}", timeout=LIMIT_S).release(wait=True)
        fresh.together()
    for status in fresh.together():
        assert status["io"]["frames_direct"] > 0
        assert status["io"]["link_frames_bad"] == status["io"]["auth_failures"] == 0
        assert not status["bad_messages"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize(("before", "after"), [("abc", "c"), ("c", "ab")], ids=["upgrade", "downgrade"])
def test_the_table_survives_a_stop_of_all_nodes(
    fresh: Cluster, old: Package, today: Package, before: str, after: str
) -> None:
    """``before`` and ``after`` are the nodes that run the last release. So does the holder's library."""
    start(fresh, {node: old if node in before else today for node in NAMES})
    set_keep_time(fresh, today)
    with python(HOLDER, fresh.url("b"), "held", "5", "default", env=old.env, stdin=subprocess.PIPE) as holder:
        granted = [(fence, False) for fence in json.loads(holder.stdout.readline()).values()]
        for node in "acb":  # the library has to keep its locks when its node loses the quorum
            fresh.leave(node)
        start(fresh, {node: old if node in after else today for node in NAMES})
        until(lambda: holders(fresh, "b") == granted, "all locks resumed")
        for node in NAMES:
            with dlm.connect(fresh.url(node)) as locks:
                locks.acquire("new", timeout=LIMIT_S).release()  # an empty table would wait for the keep time
                assert [each.fence for each in locks.holders("held/0", fresh=True)] == [granted[0][0]]
        print(file=holder.stdin, flush=True)
        assert json.loads(holder.stdout.readline()) == {"valid": True, "lost": {}}


@pytest.mark.timeout(400)
def test_autopilot_keeps_its_votes_and_admits_hosts_of_both_releases(old: Package, today: Package) -> None:
    """Host d never votes. The commands of both releases manage the mixed ring, and at last all nodes go back."""

    def use(package: Package) -> None:
        hosts.env = package.env | {"VSYNC_SECRET": hosts.env["VSYNC_SECRET"]}

    def restart_all(names: str, members: str) -> None:
        for name in names:
            hosts(name, "stop")
            hosts(name, "start")
            hosts(name, "status", "--ready", "--wait", "60s")
            hosts.together(members)
            until(lambda at=name: hosts.votes(at) == {each: int(each in "abc") for each in members}, "the votes")

    with SeededHosts() as hosts:
        use(old)
        hosts.found("--voters", "3", "--timers", "calm")
        hosts("a", "config", "set", f"timing.keep_ms={KEEP_MS}")
        hosts.together("abc")
        with dlm.connect(hosts.url("a"), patience=math.inf) as locks, locks.lock("x", timeout=LIMIT_S) as held:
            use(today)
            restart_all("a", "abc")
            hosts.new_secret()
            hosts("a", "autopilot", "set", "--secret-variable")
            hosts("a", "clients", "add", "operator", "--user", "4242", "--operator")
            hosts.together("abc")
            hosts.up_together("d", "--voters", "3", "--no-vote", seeds="b")
            use(old)
            hosts("b", "keys", "rotate")  # an old node writes the key store again
            hosts.up_together("e", "--voters", "3", seeds="a")
            hosts.together("abcde")
            use(today)
            restart_all("cb", "abcde")  # meanwhile the old standby votes, but d never does
            assert has_operator_rights(f"vsync://{hosts.address('c')}?key={hosts.folder}/operator.key")
            use(old)
            restart_all("dabc", "abcde")
            assert held.wait_valid(LIMIT_S)
        assert {row["version"] for row in hosts.answer("a")["facts"]} == {version_of(LAST)}
        check_logs(hosts.folder)


@pytest.mark.parametrize("transport", ["zmq"])
def test_nodes_of_both_releases_move(managed: Hosts, old: Package, today: Package) -> None:
    restart(managed, "a")
    moved = {name: f"{managed.address(name)}:7500" for name in "ab"}
    for name, package in (("a", today), ("b", old)):
        managed.env = package.env
        managed(name, "move", "--address", moved[name])
        managed.together(NAMES)
    for name in NAMES:
        rows = json.loads(managed(name, "nodes", "--json"))["nodes"]
        assert {row["name"]: row["addresses"][0] for row in rows}.items() >= moved.items()
