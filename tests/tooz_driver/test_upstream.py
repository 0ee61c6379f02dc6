"""The suite of tooz itself, spread over three daemons."""

import contextlib
import importlib.util
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.machines.rig import NICE

MISSING = [name for name in ("tooz", "testtools", "fixtures", "sysv_ipc") if not importlib.util.find_spec(name)]
pytestmark = [
    pytest.mark.long,
    pytest.mark.live,
    pytest.mark.skipif(bool(MISSING), reason=f"{MISSING} not installed: pip install -e '.[tooz-tests]'"),
]

#: tooz skips a test if the driver lacks a method, so every skip is pinned with its reason.
SKIPPED = {
    # A session needs no calls of the program, so there is no heartbeat() to test.
    "test_heartbeat": "Test not applicable (heartbeating not required)",
    "test_heartbeat_loop": "Test not applicable (heartbeating not required)",
    # It wants an idle member to expire. Ours: test_a_killed_program_leaves_all_and_a_stopped_one_nothing.
    "test_timeout": "This driver is not based on timeout",
    # It runs for three classes of tooz only. Ours: test_a_watcher_sees_a_group_disappear.
    "test_watch_join_group_disappear": (
        "This test only works with coordinators that have the ability to destroy groups."
    ),
}


@pytest.fixture
def cluster(cluster):
    """The suite retries nothing, so one eviction fails it. As root, the daemons get the priority of the service."""
    for node in cluster.nodes:
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PGRP, node.pid, int(NICE))
    yield cluster
    for node in cluster.nodes:  # pytest shows this only after a failure
        print(f"-- log of {node.name}:\n{node.log.read_text()}")


def run_suite(folder, urls):
    command = [sys.executable, Path(__file__).with_name("upstream.py"), folder / "results", *urls]
    done = subprocess.run(command, timeout=220)
    results = json.loads((folder / "results").read_text())
    assert done.returncode == 0, "\n".join(results["failed"])
    assert results["skipped"] == SKIPPED
    assert results["ran"] == 98
    assert min(results["used"][url] for url in urls) > 40


def test_the_suite_of_tooz_passes_on_three_nodes(cluster, tmp_path):
    run_suite(tmp_path, [f"vsync://{node.socket}" for node in cluster.nodes])


def test_the_suite_of_tooz_passes_with_remote_clients(cluster, tmp_path):
    run_suite(tmp_path, [cluster.remote.url(name) for name in cluster.names])
