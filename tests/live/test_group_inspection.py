"""What operators and programs can tell about groups when a member or a daemon is paused."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, closing

import pytest

import dlm
import vsync
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.cli import run

pytestmark = [pytest.mark.live, pytest.mark.long]

MEMBER = """
import sys, vsync
vsync.Replica(vsync.connect(sys.argv[1]), "state", apply=len, save=bytes, load=len).sync(60)
print(flush=True)
sys.stdin.read()
"""


@pytest.fixture
def cluster():
    with LiveCluster() as cluster:
        yield cluster


@pytest.fixture
def stack(cluster):
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def command(cluster, capsys):
    def output(*words):
        capsys.readouterr()
        run([*words, "--url", cluster["c"].url])
        return " ".join(capsys.readouterr().out.split())

    return output


def replica(stack, node, apply=len):
    client = stack.enter_context(vsync.connect(node.url))
    return stack.enter_context(vsync.Replica(client, "state", apply=apply, save=bytes, load=len))


def member_process(stack, node):
    words = [sys.executable, "-c", MEMBER, node.url]
    process = stack.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    stack.callback(process.kill)
    assert process.stdout.readline()
    return process


def shown(command, field):
    return [(row["state"], row[field]) for row in json.loads(command("groups", "--json"))["replicas"]]


def test_a_blocked_callback_and_a_stopped_process_show_on_another_node(cluster, stack, command):
    unblocked = threading.Event()
    writer = replica(stack, cluster["a"])
    writer.write(b"before", 60)
    replica(stack, cluster["b"], lambda data: data == b"before" or unblocked.wait(300)).sync(60)
    stack.callback(unblocked.set)
    process = member_process(stack, cluster["b"])
    until(lambda: shown(command, "version") == [("current", 0)] * 3)
    process.send_signal(signal.SIGSTOP)
    for _ in range(3):
        writer.write(b"more", 60)
    # Each write of a ``Replica`` is followed by its verdict in the log.
    until(lambda: shown(command, "behind") == [("current", 0), ("current", 6), ("no answer", 6)])
    until(lambda: "no answer 0 0..6" in command("groups"))
    causes = "on b is 6 log entries behind", f"(pid {process.pid}) on b does not answer"
    until(lambda: (text := command("check")) and all(cause in text for cause in causes))
    unblocked.set()
    process.send_signal(signal.SIGCONT)
    until(lambda: shown(command, "behind") == [("current", 0)] * 3)
    assert "the replica of" not in command("check")


def test_a_replica_still_reports_after_a_restart_of_its_daemon(cluster, stack, command):
    for name in "ab":
        replica(stack, cluster[name]).write(b"write", 60)
    cluster.leave("a")
    cluster.restart("a")
    cluster.wait_view("abc")
    until(lambda: shown(command, "applied") == [("current", 4)] * 2)


def test_with_a_paused_daemon_two_views_are_primary_but_only_one_lock_is_valid(cluster, stack):
    groups = [stack.enter_context(vsync.connect(cluster[name].url)).join("g") for name in "ab"]
    first, second = (stack.enter_context(closing(dlm.Client(cluster[name].url))) for name in "ab")
    groups[0].receive(60)
    former = first.acquire("leader", timeout=60)
    cluster.stop("a")
    stack.callback(cluster.kill, "a")
    with second.lock("leader", timeout=60) as held:
        assert not former.valid
        assert held.fence > former.fence
    while not (view := groups[1].receive(60)).primary or len(view.members) > 1:
        pass
    assert all(group.view.primary and group.view.members[0] == group.me for group in groups)
