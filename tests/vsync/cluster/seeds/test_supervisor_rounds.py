"""A running node keeps asking its seeds."""

import threading

import pytest

from tests.vsync.cluster.seeds.loopback import new_address, seeded, votes
from tests.waiting import until
from vsync.cluster.seeds import lookup, search, supervisor
from vsync.monitoring.health import Level, findings

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr(supervisor, "LOOK_S", 0.1)
    monkeypatch.setattr(supervisor, "ASK_S", 0.3)


def critical(node):
    return {each.code for each in findings(node.status()) if each.level is Level.CRITICAL}


@pytest.mark.parametrize("process", [False, True])
def test_another_cluster_among_the_seeds_is_critical_on_both_sides(tmp_path, monkeypatch, caplog, process):
    """Only one side has the other among its seeds."""
    first, second = new_address(), new_address()
    records = {first: [first], second: [second]}
    monkeypatch.setattr(lookup, "resolve", records.get)
    with seeded(tmp_path / "a", first, process=process) as a, seeded(tmp_path / "b", second) as b:
        records[first] = [first, second]
        until(lambda: all("second_cluster" in critical(node) for node in (a, b)), "both findings")
        assert b.status()["key_store"]["conflicts"] == [{"address": first, "kind": "other_cluster"}]
        assert (votes(a), votes(b)) == ({"a": 1}, {"b": 1})
    assert process or sum("second_cluster" in record.getMessage() for record in caplog.records) == 2


def test_a_resolver_that_hangs_delays_neither_the_start_nor_the_ring_nor_the_stop(tmp_path, monkeypatch):
    address, lookups, released = new_address(), [], threading.Event()
    with seeded(tmp_path / "a", address) as node:
        until(lambda: node.status().get("key_store", {}).get("present"), "the founding")
    monkeypatch.setattr(lookup, "resolve", lambda seed: lookups.append(seed) or released.wait())
    monkeypatch.setattr(search, "ROUND_S", 3600)
    try:
        with seeded(tmp_path / "a", address) as node:
            until(lambda: len(lookups) == 2, "a round of the running node")
            until(lambda: (node.status()["view"] or {}).get("primary"), "the quorum")
        assert node.wait(60)
    finally:
        released.set()


def test_a_round_for_which_there_are_no_threads_does_not_end_the_node(tmp_path, monkeypatch):
    """The process has reached its limit of tasks, and each seed needs one."""
    start, refused = threading.Thread.start, []

    def start_unless_seed(thread):
        if thread.name == "vsync-seed":
            refused.append(thread)
            raise RuntimeError("can't start new thread")
        start(thread)

    with seeded(tmp_path / "a", new_address()) as node:
        until(lambda: node.status().get("key_store", {}).get("present"), "the founding")
        monkeypatch.setattr(threading.Thread, "start", start_unless_seed)
        until(lambda: len(refused) > 4 or node.wait(0), "several rounds")
        assert not node.wait(0)
        assert node.status()["view"]["primary"]
