"""Replicas of 0.2.0 are refused with advice, and the state of the other members survives."""

import json
import subprocess
import sys

import pytest

import vsync
from tests.released.cluster import FOURTH, LIMIT_S, NAMES, THIRD, Cluster, last_release
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Writes to a dictionary and prints the outcome. When its input closes, it prints the outcome of a read.
PROGRAM = """
import asyncio, json, sys, dlm, vsync

kind, url, name = sys.argv[1:]

def show(call):
    try:
        print(json.dumps({"result": call()}), flush=True)
    except vsync.VsyncError as error:
        print(json.dumps({"error": str(error)}), flush=True)

async def write():
    async with vsync.AsyncClient(url) as client, vsync.AsyncReplicatedDict(client, name) as shared:
        await shared.set("old", 1)

def echo(client):
    with dlm.connect(url) as locks, locks.lock(name), client.join(name) as group:
        group.send(b"hello")
        return next(event.data.decode() for event in group if isinstance(event, vsync.Message))

if kind == "asyncio":
    show(lambda: asyncio.run(write()))
    sys.exit()
with vsync.connect(url) as client:
    if kind == "group":
        show(lambda: echo(client))
        sys.exit()
    with vsync.ReplicatedDict(client, name) as shared:
        show(lambda: shared.set("old", 1))
        sys.stdin.read()
        show(shared.copy)
"""


@pytest.fixture
def start_old(installed):
    """A function that starts ``PROGRAM`` with the library of 0.2.0."""
    started = []

    def start(kind, url, name):
        command = [sys.executable, "-P", "-c", PROGRAM, kind, url, name]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        started.append(subprocess.Popen(command, env=installed(THIRD).env, preexec_fn=die_with_parent(), **pipes))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


@pytest.fixture(scope="module")
def tolerant(installed):
    """A cluster of 0.3.0, the last release whose daemons accept such replicas."""
    with Cluster(FOURTH, states=False) as cluster:
        for node in NAMES:
            cluster.start(node, installed(FOURTH))
        cluster.together()
        yield cluster


def outcomes(process):
    return [json.loads(line) for line in process.communicate(timeout=LIMIT_S)[0].splitlines()]


@last_release
@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_the_daemon_refuses_an_old_replica_before_and_after_a_current_one_joins(mixed, start_old, kind):
    name = f"refused-{kind}"
    assert "upgrade vsync" in outcomes(start_old(kind, mixed.url("b"), name))[0]["error"]
    with vsync.connect(mixed.url("c")) as client, vsync.ReplicatedDict(client, name) as shared:
        shared.set("new", 2, timeout=LIMIT_S)
        generation = shared.generation
        assert "upgrade vsync" in outcomes(start_old(kind, mixed.url("b"), name))[0]["error"]
        assert (shared.copy(), shared.generation) == ({"new": 2}, generation)
        until(lambda: len(client.groups()[name]) == 1)


@last_release
def test_an_old_library_still_uses_locks_and_plain_groups(mixed, start_old):
    assert outcomes(start_old("group", mixed.url("b"), "plain")) == [{"result": "hello"}]


def test_an_old_joiner_at_an_old_daemon_stops_and_is_reported(tolerant, start_old, caplog):
    with vsync.connect(tolerant.url("b")) as client, vsync.ReplicatedDict(client, "old-joiner") as shared:
        shared.set("new", 2, timeout=LIMIT_S)
        old = start_old("threads", tolerant.url("a"), "old-joiner")
        assert "error" in outcomes(old)[0]
        assert f"pid {old.pid} " in caplog.text
        assert shared.copy() == {"new": 2}


def test_a_current_joiner_stops_and_leaves_the_state_with_the_old_member(tolerant, start_old):
    name = "old-holder"
    old = start_old("threads", tolerant.url("a"), name)
    assert json.loads(old.stdout.readline()) == {"result": None}
    refusal = pytest.raises(vsync.VsyncError, match=f"pid {old.pid} ")
    with vsync.connect(tolerant.url("b")) as client, vsync.ReplicatedDict(client, name) as shared, refusal:
        shared.set("new", 2, timeout=LIMIT_S)
    assert outcomes(old) == [{"result": {"old": 1}}]
