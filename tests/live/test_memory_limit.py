"""Daemons in memory cgroups: a program that leaks locks or fills blocks is refused before any limit is reached."""

from __future__ import annotations

import os
import re
from contextlib import closing, suppress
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
            with suppress(ProcessLookupError):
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
            return closing(dlm.connect(node.url))

    limit_memory(a, 0.4)
    limit_memory(b, 0.67)
    with connect(a) as leaker, connect(c) as small, closing(dlm.Client(a.url)) as operator:
        held = []
        with pytest.raises(dlm.InvalidRequest, match=r"has too many locks: node b uses .* raise the") as refusal:
            held.extend(leaker.acquire(f"{number:0250}", timeout=60) for number in range(50_000))
        assert refusal.value.code == "too_many"
        with pytest.raises(dlm.InvalidRequest):
            held.extend(leaker.acquire(f"again/{number}", timeout=60) for number in range(5_000))
        until(lambda: log_lines(a, " dlm.memory_short "), "the line in the log")
        assert is_short("a")
        operator.acquire("operator", timeout=60).release()
        small.acquire("elsewhere", timeout=60).release()
        held[0].convert("NL")
        assert all(each.valid for each in held)

        limit_memory(b, 0.4)
        until(lambda: not is_short("a"), "the end of the shortage")
        leaker.acquire("more", timeout=60)
    assert len(log_lines(a, " dlm.memory_short ")) == 1


def test_value_blocks_cannot_exhaust_the_memory_of_any_node(cluster, limit_memory):
    """The limited daemon has no clients, and all locks are held before the first write."""
    a, b, c = cluster.nodes
    daemon = Path(f"/proc/{c.pid}")
    limit_memory(c, 0.3)
    with closing(dlm.Client(a.url)) as operator:
        operator.create_space("big", value_limit=64 << 10)
    with closing(dlm.Client(a.url, space="big")) as here, closing(dlm.Client(b.url, space="big")) as there:
        names = [f"n{number}" for number in range(limit_of(daemon) >> 16)]
        anchors = [there.acquire(name, "NL", timeout=60) for name in names]
        held = [here.acquire(name, timeout=60) for name in names]
        with pytest.raises(dlm.InvalidRequest, match=r"cannot grow .* node c uses") as refusal:
            [each.convert("EX", value=os.urandom(64 << 10)) for each in held]
        assert refusal.value.code == "too_many"
        assert here.once_per("job", 3600, lambda held: None)
        with here.counter("count") as counter:
            assert counter.add() == 1
        assert all(each.valid for each in anchors + held)
        assert used_by(daemon) < limit_of(daemon)
        assert log_lines(a, " dlm.memory_short ")
    with closing(dlm.Client(a.url, space="big")) as here:
        until(lambda: not status(cluster, "c")["services"]["dlm"]["findings"], "the end of the shortage")
        until(lambda: not status(cluster, "a")["services"]["dlm"]["findings"], "the end of the refusals")
        here.acquire("again", timeout=60).convert("EX", value=bytes(64 << 10))
