"""The state of a node's disk, and the thread that speaks while it hangs."""

from __future__ import annotations

import threading

from tests.waiting import until
from vsync.runtime import vitals
from vsync.runtime.vitals import SLOW_SHOWN_US, DiskWatch


def test_a_disk_is_slow_for_a_while_after_a_slow_write(monkeypatch):
    monkeypatch.setattr(vitals, "boot_us", iter([1, 350_001]).__next__)
    watch = DiskWatch("state", lambda: None)
    with watch.writing():
        pass
    assert watch.facts(None, 400_000).items() >= {"state": "slow", "slow_us": 350_000, "slow_writes": 1}.items()
    assert watch.facts(1 << 30, 400_000 + SLOW_SHOWN_US)["state"] == "ok"
    assert watch.facts(0, 400_000)["state"] == "full"


def test_the_node_does_not_go_on_while_its_transport_is_lent(monkeypatch):
    monkeypatch.setattr(vitals, "HUNG_US", 1)
    monkeypatch.setattr(vitals, "LOOK_S", 0.01)
    steps, went_on = [], threading.Event()

    def tell():
        steps.append("tells")
        steps.append("too early" if went_on.wait(0.1) else "has told")

    watch = DiskWatch("state", tell)
    watch.start(None)
    with watch.writing():
        until(lambda: steps)
    went_on.set()
    watch.close()
    assert set(steps) == {"tells", "has told"}
