"""The direct path is blocked, restored and given new keys under load, without a lost lock or a view change."""

import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest

import dlm
from tests.lab.ring.network_namespaces import NetnsCluster
from tests.live.arena import needs_network
from tests.live.helpers import status, view_ids
from tests.timers import timers_ms
from tests.waiting import until
from vsync.cli import run
from vsync.transport.cluster_key import create_key_file

pytestmark = [pytest.mark.live, pytest.mark.long, needs_network]

ALL_PATHS = set(itertools.permutations("abc", 2))
ROTATION = (
    'key = "cluster.key"\nnext_key = "new.key"\n',
    'key = "new.key"\nprevious_key = "cluster.key"\n',
    'key = "new.key"\n',
)


@pytest.fixture(scope="module")
def net():
    with NetnsCluster(timers_ms(), transport="zmq", prefix="vsdir", net="10.71") as cluster:
        yield cluster


def closed_paths(net):
    rows = [(name, row) for name in net.names for row in status(net, name)["transport"]["links"]]
    return {(name, row["name"]) for name, row in rows if row["path"] == "tcp"}


@contextmanager
def under_load(net):
    """Each node holds a lock, and competes for another one. Yield a function that waits for grants at all nodes."""
    fences, done = {name: [] for name in net.names}, threading.Event()

    def compete(name, client):
        while not done.wait(0.01):
            with client.lock("shared", timeout=20) as lock:
                fences[name].append(lock.fence)

    def wait_for_grants():
        before = {name: len(each) for name, each in fences.items()}
        until(lambda: all(len(fences[name]) > before[name] + 5 for name in fences), "grants at all nodes")

    with ExitStack() as opened:
        # The locks are not kept, because the keep time would hide an eviction.
        clients = {
            node.name: opened.enter_context(closing(dlm.connect(node.url, keep=False))) for node in net.nodes
        }
        held, views = [client.acquire(name, timeout=20) for name, client in clients.items()], view_ids(net)
        pool = opened.enter_context(ThreadPoolExecutor(len(clients)))
        opened.callback(done.set)
        workers = [pool.submit(compete, *each) for each in clients.items()]
        until(lambda: not closed_paths(net), "all paths are direct", 30)
        yield wait_for_grants
        done.set()
        for worker in workers:
            worker.result()
        assert not any(lock.lost.is_set() for lock in held)
        assert view_ids(net) == views
        granted = [fence for each in fences.values() for fence in each]
        assert len(set(granted)) == len(granted)


@pytest.mark.parametrize(
    "blocked", [ALL_PATHS, {("a", "b")}, {("a", "c")}], ids=["all", "token", "against_the_token"]
)
def test_tcp_takes_over_while_the_path_is_blocked(net, blocked, capsys):
    with under_load(net) as wait_for_grants:
        with ExitStack() as rules:
            for path in blocked:
                net.network.block_udp(*path)
                rules.callback(net.network.unblock_udp, *path)
            until(lambda: closed_paths(net) == blocked, "exactly the blocked paths are closed", 30)
            wait_for_grants()
            assert run(["status", "-u", net["a"].url]) == 0
            (line,) = re.findall(r"^Path +TCP only to (.*):", capsys.readouterr().out, re.MULTILINE)
            assert set(line.split(", ")) >= {receiver for sender, receiver in blocked if sender == "a"}
        until(lambda: not closed_paths(net), "all paths are direct again", 30)
        before = status(net, "a")["io"]["frames_direct"]
        wait_for_grants()
        assert status(net, "a")["io"]["frames_direct"] > before


def test_the_path_returns_after_each_step_of_a_key_rotation(net):
    create_key_file(net.folder / "new.key")
    with under_load(net) as wait_for_grants:
        for keys in ROTATION:
            for node in net.nodes:
                node.config.write_text(re.sub(r"(\w*key = .*\n)+", keys, node.config.read_text()))
                until(lambda node=node: run(["keys", "reload", "-u", node.url]) == 0, "the peers' keys are known")
            wait_for_grants()
            until(lambda: not closed_paths(net), "all paths are direct again", 30)
