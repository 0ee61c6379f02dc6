"""What programs see while disks hang or are full. A frozen clock proves that a call has waited for nothing."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
import vsync
from dlm.testing.clusters import MemoryCluster
from tests.live.facts import add, run_job
from vsync.store.store import STALL_US

FULL = "database or disk is full"
troubles = pytest.mark.parametrize("problem", ["", FULL], ids=["hung", "full"])


class Disks:
    """Holds back the writes of some nodes."""

    def __init__(self, cluster):
        self._cluster = cluster
        self.held = []

    def spoil(self, nodes, problem=""):
        for node in nodes:
            host = self._cluster._hosts[node]

            def hold(write, host=host):
                self.held.append((host, host.stops, write))
                if problem:
                    host._input(lambda now: host.core.rows_written(write.store, problem, now))

            host._write_rows = hold

    def repair(self):
        with self._cluster._control():
            for host in self._cluster._hosts.values():
                vars(host).pop("_write_rows", None)
            for host, stops, write in self.held:
                if host.stops == stops:
                    host._write_rows(write)
            self.held.clear()


@pytest.fixture
def cluster():
    with MemoryCluster() as cluster:
        locks = cluster.connect()
        locks.create_space("existing")
        assert (run_job(locks), add(locks)) == (True, 1)
        yield cluster


@pytest.fixture
def disks(cluster):
    return Disks(cluster)


def take_ordinary_locks(cluster):
    """Each name passes through all nodes, and all clients are new."""
    with cluster.frozen():
        for space in ("default", "existing"):
            for node in cluster.nodes:
                with cluster.connect(node, space=space) as locks, locks.lock("x", timeout=30) as held:
                    held.value = node.encode()


def failure(cluster, call, *arguments, **options):
    """Return the exception of a call with a timeout, while time passes quickly."""
    with ThreadPoolExecutor(1) as thread:
        future = thread.submit(call, *arguments, **options)
        cluster.wait_until(lambda: cluster.advance(0.1) or future.done())
    assert future.exception(), "the call has reported a success"
    return future.exception()


def named_nodes(error):
    named = re.search(r"disks? of nodes? (.*)", str(error))
    assert named, error
    return "".join(re.findall(r"(?:^|, )([abc])\b", named[1]))


@troubles
@pytest.mark.parametrize("node", "ac")
@pytest.mark.long(except_every=3)
def test_one_bad_disk_delays_nobody(cluster, disks, node, problem):
    disks.spoil(node, problem)
    with cluster.frozen():
        locks = cluster.connect("a")
        assert [add(locks) for _ in range(3)] == [2, 3, 4]
        assert (run_job(locks), run_job(locks, "new", at_most_once=True)) == (False, True)
        locks.create_space("new")
    take_ordinary_locks(cluster)


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "problem"), [("bc", ""), ("abc", FULL)], ids=["two hung", "all full"])
def test_without_a_quorum_of_disks_only_the_facts_wait_and_their_calls_name_the_nodes(
    cluster, disks, nodes, problem
):
    locks, runs = cluster.connect("a"), []
    disks.spoil(nodes, problem)
    unknown = failure(cluster, add, locks, timeout=0.3)
    cluster.advance(STALL_US / 1e6)  # the timeout is real, so the virtual clock may not have come so far
    refused = failure(cluster, add, locks, timeout=0.3)
    late = failure(cluster, run_job, locks, "new", runs.append, timeout=0.3)
    assert (isinstance(unknown, dlm.LockLost), type(refused), type(late)) == (True, *[dlm.LockTimeout] * 2)
    for error in (unknown, refused, late):
        assert (named_nodes(error), problem in str(error)) == (nodes, True)
    assert not runs
    take_ordinary_locks(cluster)

    disks.repair()
    assert (add(locks), run_job(locks, "new"), run_job(locks)) == (3, True, False)


@pytest.mark.long
def test_a_running_job_keeps_its_lock_in_a_restart_while_most_disks_are_full(cluster, disks):
    def job(held):
        disks.spoil("bc", FULL)
        cluster.stop("a")
        cluster.restart("a")
        cluster.settle()
        cluster.advance(30)  # much longer than the keep time
        assert held.valid
        take_ordinary_locks(cluster)
        disks.repair()

    cluster.advance(1)  # until then, only the node that restarts may know that the lockspace is confirmed
    locks = cluster.connect("a")
    assert run_job(locks, "long", job, keep=True)
    assert not run_job(cluster.connect("b"), "long")


@pytest.mark.long
def test_votes_change_only_after_the_repair(cluster, disks):
    disks.spoil("bc", FULL)
    cluster.restart("a")
    cluster.settle()
    with vsync.connect(cluster.url("a")) as operator:
        change = {"node": "c", "name": "", "addresses": [], "votes": 0}  # ``change_nodes`` would repeat it
        refusal = failure(cluster, operator.channel.call, "nodes", "set", change, 60)
        assert (refusal.code, named_nodes(refusal)) == ("busy", "bc")
        disks.repair()
        assert [row["votes"] for row in operator.change_nodes("set", "c", votes=0)["nodes"]] == [1, 1, 0]


@pytest.mark.parametrize("way_out", ["start", "override"])
@pytest.mark.long(except_every=2)
def test_a_majority_with_too_few_copies_waits_for_the_third_node_or_an_operator(cluster, disks, way_out):
    """Only a and b have the newest number. Then b loses its copy, and a stays away."""
    disks.spoil("c")
    assert add(cluster.connect()) == 2
    cluster.cut_power()
    disks.repair()
    lost = cluster._hosts["b"].copies["facts"]
    lost.stamp, lost.rows = None, {}
    for node in "bc":
        cluster.restart(node)
    cluster.advance(30)
    with vsync.connect(cluster.url("c")) as operator:
        assert operator.status()["stores"]["facts"]["waits_for_copies"]
        assert operator.bootstrap(override=True) if way_out == "override" else not cluster.restart("a")
    cluster.advance(30)
    locks = cluster.connect("c")
    assert locks.try_lock("x")
    if way_out == "start":
        assert add(locks) == 3
    else:
        with pytest.raises(dlm.DLMError, match="vsync recover"):
            add(locks)


def test_nothing_piles_up_behind_a_hung_disk(cluster, disks, monkeypatch):
    monkeypatch.setattr("dlm.table.facts.MAX_NOTED", 5)
    disks.spoil("c")
    locks, facts = cluster.connect(), cluster._hosts["c"].core.by_name["dlm"].table.facts
    for number in range(30):
        with locks.counter(f"passing/{number}") as counter:
            counter.add()
            counter.delete()
        assert max(len(facts.unwritten or ()), len(facts.unconfirmed)) <= 5 + len(facts.rows)
    assert (add(locks), len(disks.held)) == (2, 1)

    disks.repair()
    copies = [cluster._hosts[node].copies["facts"] for node in "ac"]
    cluster.wait_until(lambda: copies[0].rows == copies[1].rows)
