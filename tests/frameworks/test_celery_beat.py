"""Celery beat under ``dlm run``, with Redis on three nodes."""

import json
import re
import shlex
from itertools import groupby
from pathlib import Path

import pytest

from tests.frameworks.one_node import BIN, alive, holder, three_nodes
from tests.frameworks.pages import PATIENCE_S, Page, needs
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live]


@pytest.fixture(scope="module")
def cluster():
    needs("celery", "redis", programs=["redis-server"])
    with three_nodes() as cluster:
        yield cluster


def test_one_beat_sends_through_a_restart_and_two_takeovers(cluster, locks, programs, redis_port):
    import redis

    changes = {"6379": redis_port, "30.0": 0.1, "/opt/vsync/bin": BIN, "/opt/app/venv/bin": BIN}
    broker = redis.Redis("127.0.0.1", redis_port)

    def start(node):
        """Do what systemd does with the unit, on a host with its own files."""
        Page("celery-beat", changes).write_files(node.name)
        unit = dict(re.findall(r"(\w+)=(.*)", Path(node.name, "etc/systemd/system/beat.service").read_text()))
        folder, command = node.name + unit["WorkingDirectory"], shlex.split(unit["ExecStart"])
        return programs.start("env", "-C", folder, f"VSYNC_URL={node.url}", *command)

    def senders():
        """The process of each task, the oldest first. No worker takes them from the broker."""
        headers = [json.loads(message)["headers"] for message in reversed(broker.lrange("celery", 0, -1))]
        return [int(re.match(r"gen(\d+)@", each["origin"])[1]) for each in headers if each["task"] == "tasks.poll"]

    def next_beat():
        """Wait for the tasks of a new beat. Return its node."""
        new = until(lambda: next((pid for pid in senders() if pid not in beats), None), "a task of a new beat")
        assert not [pid for pid in beats if alive(pid)]
        beats.append(new)
        until(lambda: senders().count(new) >= 5, "more tasks")
        return cluster.nodes[holder(cluster[cluster.running[0]], "beat").node - 1]

    beats, runs = [], {node.name: start(node) for node in cluster.nodes}
    until(lambda: (info := locks.show("beat")) and len(info.waiters) == 2, "two hosts that wait")
    first = next_beat()

    cluster.leave(first.name)
    cluster.restart(first.name)
    cluster.wait_view(cluster.names)
    until(lambda: (found := holder(first, "beat")) and not found.parked, "the resumed lock")  # None while it joins
    sent = len(senders())
    assert set(until(lambda: senders()[sent:], "a task after the restart")) == {beats[0]}

    cluster.kill(first.name)
    second = next_beat()
    assert second is not first
    assert runs[first.name].wait(PATIENCE_S) == 76

    runs[second.name].terminate()
    assert next_beat() not in (first, second)
    assert [pid for pid, _ in groupby(senders())] == beats
    broker.close()
