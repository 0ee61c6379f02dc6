"""The set of nodes changes while everything breaks."""

from __future__ import annotations

import sys
from dataclasses import replace

import pytest

from tests.effort import effort
from tests.lab.ring.faults.node_changes import NodeChanges
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run

pytestmark = pytest.mark.long


def test_commands_of_every_kind_come_into_force(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else the runs would prove little."""
    made: list[NodeChanges] = []

    class Kept(NodeChanges):
        def __init__(self, seed: int, interval: int) -> None:
            super().__init__(seed, interval)
            made.append(self)

    monkeypatch.setattr(sys.modules["tests.lab.ring.simulator.run"], "NodeChanges", Kept)
    for seed in range(1, effort(7, 12)):
        options = draw(seed, (3, 4, 5)[seed % 3])
        interval = options.timing.token // 2
        result = run(replace(options, nodes_interval=interval, foreign=0, chaos=2 * options.chaos))
        assert result.violation is None, f"seed {seed}: {result.violation}"
    done = {kind: sum(each.done.get(kind, 0) for each in made) for kind in ("add", "remove", "replace", "set")}
    assert min(done.values()) >= 1, done
    assert sum(done.values()) > effort(5, 15), done
