"""Daemons in memory cgroups: a program that leaks locks is refused before any of them reaches its limit."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

import pytest

import dlm
from tests.live.helpers import log_lines, status
from tests.live.strangers import as_nobody
from tests.waiting import until
from vsync.runtime.loop.memory_watch import limit_of, used_by

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def limit_memory():
    """A function that limits a daemon so that it uses this share of its limit."""
    own = re.search(r"(?m)^\d+:memory:(.*)", Path("/proc/self/cgroup").read_text())
    if own is None or os.geteuid():
        pytest.skip("this takes root and the memory controller of cgroup version 1")
    parent, groups = Path(f"/sys/fs/cgroup/memory{own[1]}"), set()

    def limit(node, share):
        group = parent / f"vsync-test-{node.pid}"
        group.mkdir(exist_ok=True)
        groups.add(group)
        (group / "memory.limit_in_bytes").write_text(str(int(used_by(Path(f"/proc/{node.pid}")) / share)))
        (group / "cgroup.procs").write_text(str(node.pid))

    yield limit
    for group in groups:
        for pid in (group / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                (parent / "cgroup.procs").write_text(pid)
        group.rmdir()


def test_one_program_cannot_exhaust_the_memory_of_any_node(cluster, limit_memory):
    """The fullest node is not that of the program."""
    a, b, c = cluster.nodes

    def is_short(name):
        return "memory_short" in [row["code"] for row in status(cluster, name)["services"]["dlm"]["findings"]]

    def connect(node):
        node.socket.parent.chmod(0o755)
        with as_nobody():
            return dlm.connect(node.url)

    limit_memory(a, 0.4)
    limit_memory(b, 0.67)
    with connect(a) as leaker, connect(c) as unlimited, dlm.connect(a.url) as operator:
        held = []
        with pytest.raises(dlm.InvalidRequest, match=r"has too many locks: node b uses .* raise the") as refusal:
            held.extend(leaker.acquire(f"{number:0250}", timeout=60) for number in range(50_000))
        assert refusal.value.code == "too_many"
        with pytest.raises(dlm.InvalidRequest):
            held.extend(leaker.acquire(f"again/{number}", timeout=60) for number in range(5_000))
        until(lambda: log_lines(a, " dlm.memory_short "), "the line in the log")
        assert is_short("a")
        assert not is_short("c") or limit_of(Path("/proc/self"))  # the tests themselves may have a limit
        operator.acquire("operator", timeout=60).release()
        unlimited.acquire("elsewhere", timeout=60).release()
        held[0].convert("NL")
        assert all(each.valid for each in held)

        limit_memory(b, 0.4)
        until(lambda: not is_short("a"), "the end of the shortage")
        leaker.acquire("more", timeout=60)
    assert len(log_lines(a, " dlm.memory_short ")) == 1


def test_a_daemon_warns_before_value_blocks_can_exhaust_it(cluster, limit_memory):
    """The limited daemon has no clients, and no block is written."""
    a, b, c = cluster.nodes

    def warns(name):
        rows = status(cluster, name)["services"]["dlm"]["findings"]
        return "values_exceed_memory" in [row["code"] for row in rows]

    limit_memory(c, 0.4)
    with dlm.connect(a.url) as operator:
        operator.create_space("big", value_limit=64 << 10)
    with dlm.connect(a.url, space="big") as here, dlm.connect(b.url, space="big") as there:
        names = range(limit_of(Path(f"/proc/{c.pid}")) >> 16)
        held = [client.acquire(f"n{number}", "NL", timeout=60) for number in names for client in (here, there)]
        until(lambda: log_lines(c, " dlm.values_exceed_memory "), "the line in the log")
        assert warns("c")
        assert not warns("a") or limit_of(Path("/proc/self"))  # the tests themselves may have a limit
        assert all(each.valid for each in held)
    until(lambda: not warns("c"), "the end of the warning")
    assert len(log_lines(c, " dlm.values_exceed_memory ")) == 1
