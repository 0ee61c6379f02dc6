"""``vsync groups`` at an embedded node."""

from __future__ import annotations

import json
from dataclasses import replace

import vsync
from tests.vsync.cli.nodes import CONFIG, start
from tests.waiting import until
from vsync.cli import run


def test_an_embedded_replica_shows_its_program_and_its_state(tmp_path, request, monkeypatch, capsys):
    def shown():
        assert run(["groups", "--json", "--url", str(tmp_path / "s")]) == 0
        (row,) = json.loads(capsys.readouterr().out)["replicas"]
        return row

    node = start(tmp_path, replace(CONFIG, peers=CONFIG.peers[:1]))
    request.addfinalizer(node.stop)
    monkeypatch.setattr("sys.argv", ["/opt/jobs.py"])
    with vsync.ReplicatedDict(node, "d") as shared:
        shared.set("key", 1, timeout=60)
        assert shown()["name"] == "jobs.py"
        until(lambda: shown().items() >= {"state": "current", "applied": 1, "behind": 0, "version": 1}.items())
