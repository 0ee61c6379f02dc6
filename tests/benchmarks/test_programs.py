"""The two benchmark programs of the lab end without a traceback, and have their subcommands."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lab.lock_bench.__main__ import main as lock_bench
from tests.lab.ring_bench.__main__ import main as ring_bench
from tests.lab.ring_bench.replication import rows as replication
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

MAINS = {"lock_bench": lock_bench, "ring_bench": ring_bench}


@pytest.mark.parametrize("words", ["lock_bench", "ring_bench", "ring_bench view-change", "ring_bench replication"])
def test_help_and_errors(words, capsys):
    name, *command = words.split()
    assert MAINS[name]([*command, "-h"]) == 0
    assert capsys.readouterr().out.startswith(f"Usage: python -m tests.lab.{words} ")
    assert MAINS[name]([*command, "--rounds", "0"]) == 2
    assert "Invalid value for '-n'" in capsys.readouterr().err
    assert MAINS[name]([*command, "-t", "pigeon"]) == 1
    assert capsys.readouterr().err.startswith(f"tests.lab.{name}: transport pigeon is not available")


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_replication_prints_its_rows(capsys, monkeypatch):
    for name, value in {"SECONDS": 0.1, "IDLE_S": 0.2, "SIZES": (1_000_000,)}.items():
        monkeypatch.setattr(replication, name, value)
    assert ring_bench(["replication", "-n", "1", "-t", "udp", "--json"]) == 0
    rows = json.loads(capsys.readouterr().out)["results"]
    assert {row["what"] for row in rows if row["value"] > 0} == set(replication.WHATS)


@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("words", ["lock_bench --only matrix", "ring_bench --only order-latency"])
def test_ctrl_c_while_the_workers_start(words):
    def has_worker():
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
        return any(b"spawn_main" in Path(f"/proc/{child}/cmdline").read_bytes() for child in children)

    command = [sys.executable, "-m", *f"tests.lab.{words}".split()]
    options = {"stderr": subprocess.PIPE, "text": True, "process_group": 0, "preexec_fn": die_with_parent()}
    with subprocess.Popen(command, **options) as process:
        try:
            until(has_worker, "a worker")
        finally:
            os.killpg(process.pid, signal.SIGINT)  # as a terminal does
        assert "Traceback" not in process.communicate()[1]
    assert process.returncode == 130
