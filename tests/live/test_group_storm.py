"""Groups and a dictionary on five real nodes with packet loss and faults, and their bench."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.lab.ring.groups.storm.run import main
from tests.lab.ring.network_namespaces import missing
from tests.lab.ring_bench import command
from tests.lab.ring_bench.replication import rows
from tests.lab.ring_bench.report.options import Options

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


def test_a_short_storm(capsys):
    if why := missing() or (not shutil.which("nft") and "nft is not installed (package nftables)"):
        pytest.skip(why)
    assert main(["--seconds", "20", "--transport", "udp"]) == 0, capsys.readouterr().out


def test_the_bench_measures_writes_transfers_and_snapshots(capsys, monkeypatch):
    pytest.importorskip("pysyncobj")
    monkeypatch.setattr(rows, "SECONDS", 0.1)
    monkeypatch.setattr(rows, "SIZES", (1_000_000,))
    monkeypatch.setattr(rows, "VIAS", ("embedded",))
    options = Options(transports=["udp"], rounds=1, peers=True)
    assert command.report("replication", rows.WHATS, options, rows.run, None, True, lambda text: None) == 0
    found = {row["case"]: row for row in json.loads(capsys.readouterr().out)["results"]}
    assert all(found[case]["ratio"] > 0 for case in ("one at a time", "2000 under way"))
    assert found["time"]["value"] > 0 < found["writes meanwhile"]["value"]
    assert found["time to save"]["value"] > 0 < found["time to load"]["value"]
