"""A real daemon with thousands of silent connections, and with more requests than it can serve."""

from __future__ import annotations

import contextlib
import json
import resource
import socket

import pytest

import dlm
import vsync
from dlm.protocol.modes import EX
from tests.lab.lock_bench.__main__ import main
from tests.lab.lock_bench.load import clients as rows
from tests.lab.lock_bench.load.crowd import Crowd, request
from tests.live.strangers import as_nobody, first_frame
from vsync.runtime.process_setup import DESCRIPTORS
from vsync.types import limits

pytestmark = [pytest.mark.live, pytest.mark.long]


def test_4100_silent_connections_do_not_lock_root_out(cluster):
    a, before = cluster["a"], resource.getrlimit(resource.RLIMIT_NOFILE)
    if before[1] < DESCRIPTORS:
        pytest.skip(f"needs {DESCRIPTORS} file descriptors")
    a.socket.parent.chmod(0o755)
    with contextlib.ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, before[1]))
        silent = [stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(4100)]
        with as_nobody():
            for connection in silent:
                connection.connect(str(a.socket))
                connection.settimeout(60)
        with dlm.connect(a.url) as locks, locks.lock("meanwhile", timeout=60):
            codes = [first_frame(connection)[1] for connection in silent]
    assert set(codes[: limits.CONNECTIONS.user]) == {"silent"}
    assert set(codes) <= {"silent", "busy"}


@pytest.mark.timing
def test_a_flood_waits_in_its_sockets_and_is_served_whole(cluster):
    clients, each, a = 10, 600, cluster["a"]
    with contextlib.closing(Crowd()) as crowd, vsync.connect(a.url) as operator:
        crowd.connect(a.socket, clients)
        cluster.stop("b")  # so the token does not come
        try:
            for member in crowd.members.values():
                names = [b"%d/%d" % (member.number, number) for number in range(each)]
                member.ask([request("lock", h=next(member.handles), name=name, mode=EX) for name in names])
            seen = [operator.status() for _ in range(20)]
        finally:
            cluster.cont("b")
        # A new view submits messages again, and those count for no user.
        queues = [status["ring"]["queue"] for status in seen if len(status["view"]["members"]) == 3]
        assert max(queues, default=0) < 2 * limits.MESSAGES
        crowd.settle()
        assert crowd.replies == clients * (each + 1)


@pytest.mark.timing
def test_the_load_table_has_rows_for_clients_and_overload(monkeypatch, capsys):
    for seconds in ("IDLE_S", "PEAK_S", "OVERLOAD_S"):
        monkeypatch.setattr(rows, seconds, 0.2)
    assert main(["--only", "load-clients", "--only", "load-overload", "--json"]) == 0
    found = json.loads(capsys.readouterr().out)["rows"]
    assert [row["what"] for row in found] == ["load-clients"] * 4 + ["load-overload"]
    assert "of the peak" in found[-1]["note"]
