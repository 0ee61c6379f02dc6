"""A cluster of the last release is upgraded node by node, and goes back, while programs of both releases use it."""

from __future__ import annotations

import json
import math
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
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
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

TURNS = 6  #: that every worker makes in each mixture of releases
MANY = 1000  #: locks in one session
KEEP_MS = 60_000  #: a busy machine starts a daemon slowly
HOLDER, OPERATIONS = (Path(__file__).with_name(name) for name in ("holder.py", "operations.py"))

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
        hosts.three("--transport", transport)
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


@pytest.mark.alone  # each restart must fit into the keep time of ``vsync init``
@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", ["zmq", "udp"])
def test_a_rolling_upgrade_of_a_managed_cluster_loses_no_lock_and_no_replicated_state(
    managed: Hosts, old: Package, today: Package
) -> None:
    """The settings are those of ``vsync init``. Each node has the only copy of a state. At last, b goes back."""
    sessions = [(node, *locks) for node in NAMES for locks in ((MANY, "kept"), (20, "default"))]
    with (
        holding(managed, old, sessions) as check_locks,
        at_work(managed, {"old": old, "new": today}) as workers,
        Fleet() as fleet,
    ):
        for node, kind in (("a", "threads"), ("b", "asyncio"), ("c", "threads")):
            fleet.start(kind, managed.url(node), (*SHARED, f"idle-{node}"), old.env)
        fleet.fill()
        all_take_turns(workers)
        for done, node in enumerate((*NAMES, "b"), 1):
            is_going_back = done > len(NAMES)
            managed.env = (old if is_going_back else today).env
            restart(managed, node)
            if node == "a":
                operate_across_releases(managed, node, old, today)
            check_locks()
            all_take_turns(workers)
            fleet.wait_for_progress()
            fleet.wait_until_current()
            managed.env = today.env
            check_pending_upgrade(managed, "a", node if is_going_back else NAMES[done:])
        fleet.verify()
        for worker in workers:
            assert (worker.said("loses"), len(worker.said("begins"))) == ([], 1), worker.name
        check_turns([turn for worker in workers for turn in worker.said("turn")])


@pytest.mark.alone
@pytest.mark.timeout(400)
@pytest.mark.parametrize("transport", ["zmq"])
def test_a_busy_node_loses_no_lock_in_a_rolling_upgrade(managed: Hosts, old: Package) -> None:
    """The old daemon must make them all kept locks while it stops, with the timers of ``vsync init``."""
    with holding(managed, old, [("b", MANY, "default")] * 10) as check_locks:
        for node in NAMES:
            restart(managed, node)
            check_locks()


@pytest.mark.alone  # a disk that others keep busy may delay a view change beyond the lease
@pytest.mark.timeout(400)
def test_without_a_keep_time_an_upgrade_costs_only_the_clients_of_the_node_that_restarts(
    fresh: Cluster, old: Package, today: Package
) -> None:
    fresh.configure("[daemon]", "[timing]\nkeep_ms = 0\n[daemon]")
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


@pytest.mark.timing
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
        for package, answer in ((today, "stable"), (old, "delivery")):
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


def differences_at(url: str) -> set[str]:
    with vsync.connect(url) as session:
        return {row["key"] for row in session.settings()["differ"]}


@pytest.mark.timing
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("lines", "command", "before", "after"),
    [
        pytest.param("", "", (2000, 0, "delivery"), (2000, 10_000, "stable"), id="nothing set"),
        pytest.param(
            "", "timing.keep_ms=60000", (2000, 60_000, "delivery"), (2000, 60_000, "stable"), id="command"
        ),
        pytest.param(
            '[timing]\ntoken_ms = 3000\nlease_ms = 5000\nkeep_ms = 25000\n[locks]\nanswer = "delivery"\n',
            "",
            (5000, 25_000, "delivery"),
            (5000, 25_000, "delivery"),
            id="calm file",
        ),
    ],
)
def test_unset_settings_of_a_static_cluster_change_with_the_last_node(
    fresh: Cluster, old: Package, today: Package, lines: str, command: str, before: tuple, after: tuple
) -> None:
    """The same holds on the way back. Without a keep time, 0.6.0 cannot save the locks of a node that restarts."""
    fresh.configure("[daemon]", f"{lines}[daemon]")
    start(fresh, dict.fromkeys(NAMES, old))
    if command:
        configure(fresh, old, command)
    with ExitStack() as stack:

        def acquire(node: str) -> dlm.Held:
            return stack.enter_context(closing(dlm.connect(fresh.url(node)))).acquire(
                f"held/{node}", timeout=LIMIT_S
            )

        held = {node: acquire(node) for node in NAMES}
        for package, first, last in ((today, before, after), (old, after, before)):
            for node in NAMES:
                if not first[1]:
                    held.pop(node).release(wait=True)
                fresh.leave(node)
                fresh.start(node, package)
                fresh.together()
                if not first[1]:
                    held[node] = acquire(node)
                assert all(each.wait_valid(LIMIT_S) for each in held.values())
                tokens = [(held[name].fence, False) for name in NAMES]
                until(lambda tokens=tokens: holders(fresh, "a") == tokens, "all locks with their tokens")
                assert {settings_at(fresh.url(name)) for name in NAMES} == {last if node == NAMES[-1] else first}
                if package is today:  # a static file should have the value of a command
                    differences = {key for name in NAMES for key in differences_at(fresh.url(name))}
                    assert differences == ({"timing.keep_ms"} if command else set())


@pytest.mark.timing
@pytest.mark.timeout(400)
@pytest.mark.parametrize("is_switched", [False, True], ids=["created", "switched"])
def test_a_calm_managed_cluster_keeps_its_timers_until_the_preset_is_applied_again(
    old: Package, today: Package, is_switched: bool
) -> None:
    with Hosts() as hosts:
        hosts.env = old.env
        hosts.three(*(() if is_switched else ("--timers", "calm")))
        until(lambda: hosts.votes("a") == dict.fromkeys(NAMES, 1), "a vote for each node")
        if is_switched:
            hosts("a", "config", "set", "--timers", "calm")
        with holding(hosts, old, [(node, 5, "default") for node in NAMES]) as check_locks:
            for package, timers in ((today, (5000, 25_000)), (old, (6000, 30_000))):
                hosts.env = package.env
                for node in NAMES:
                    restart(hosts, node)
                    check_locks()
                    assert settings_at(hosts.url(node)) == (*timers, "stable")
                    assert not differences_at(hosts.url(node))
                if package is today:
                    hosts("a", "config", "set", "--timers", "calm")
        check_logs(hosts.folder)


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


@pytest.mark.timing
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


@pytest.mark.timing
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
        hosts.found("--voters", "3")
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


@pytest.mark.timing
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
