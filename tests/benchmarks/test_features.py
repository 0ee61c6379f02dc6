"""The benchmark of all features: its ratios, its checks of the recipes, and a small run."""

import json

import pytest

from tests.lab.feature_bench import rates
from tests.lab.feature_bench.__main__ import main
from tests.lab.feature_bench.callers import Record
from tests.lab.feature_bench.loads import LOADS
from tests.lab.feature_bench.operations import ROWS
from tests.lab.feature_bench.results import BASE, INTERFACES, PEERS, RATE, TIME, lines, rates_in_turns
from tests.lab.lock_bench.compare.checkout import OWN_TREE
from tests.lab.lock_bench.peers.services import missing
from tests.lab.ring_bench.report.rows import Sample
from vsync.errors import VsyncError

ABSENT = "".join(map(missing, PEERS.values()))
needs_peers = pytest.mark.skipif(bool(ABSENT), reason=ABSENT)


@pytest.fixture
def measure(capsys):
    def run(*arguments):
        assert main(["-n", "1", "--turn", "0.02", "--json", *arguments]) == 0
        found = json.loads(capsys.readouterr().out)
        assert all(line["value"] > 0 for line in found)
        return {(line["row"], line["system"]): line for line in found}

    return run


@pytest.mark.live
@pytest.mark.long
@needs_peers
def test_every_load_runs_on_every_system(measure, monkeypatch):
    for row, load in LOADS.items():
        callers = load.callers if load.repeats else min(load.callers, 12)
        monkeypatch.setitem(LOADS, row, load._replace(callers=callers, repeats=min(load.repeats, 2)))
    found = measure(*(f"--only={row}" for row in LOADS))
    without_recipe = {
        ("message", "zookeeper"),
        ("message-100", "zookeeper"),
        *(("convert", peer) for peer in PEERS),
    }
    assert found.keys() == {(row, system) for row in LOADS for system in (*INTERFACES, *PEERS)} - without_recipe
    assert all(found[row, "threads"]["ratio"] > 0 for row in LOADS if row != "convert")


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@needs_peers
def test_commands_and_restarts_are_compared_with_etcd_and_a_checkout(measure):
    found = measure("--names", "1000", "--base", str(OWN_TREE), *(f"--only={row}" for row in ROWS))
    assert found.keys() == {(row, system) for row in ROWS for system in ("threads", BASE, "etcd")}
    assert all(found[row, "threads"][ratio] > 0 for row in ROWS for ratio in ("ratio", "ratio_to_base"))


@pytest.mark.parametrize(
    ("unit", "expected"), [(RATE, ("zookeeper", 2, 1, 3, 4)), (TIME, ("etcd", 0.25, 0.1, 0.25, 0.25))]
)
def test_a_ratio_is_the_median_of_the_rounds_beside_the_faster_peer(unit, expected):
    values = {"threads": (4, 4, 30), BASE: (1, 1, 1), "etcd": (1, 1, 3), "zookeeper": (4, 2, 10)}
    ours, *_ = lines("row", unit, {system: [*map(Sample, each)] for system, each in values.items()})
    assert ours[-5:] == pytest.approx(expected)


def test_a_hopeless_peer_gets_one_turn_and_a_system_without_a_recipe_is_left_out():
    speeds = {"threads": 1, "remote": 0, "etcd": 100, "zookeeper": 10}
    found = rates_in_turns({name: lambda rate=rate: Sample(rate) for name, rate in speeds.items()}, 3)
    assert {name: len(samples) for name, samples in found.items()} == {"threads": 3, "etcd": 3, "zookeeper": 1}


@pytest.mark.parametrize("second", [Record(holds=[(1.5, 3)]), Record(numbers=[7])])
def test_a_wrong_recipe_fails_its_turn(second):
    first = Record(holds=[(1, 2), (2, 2.5)], numbers=[7])
    rates.check(LOADS["election"], [first])
    with pytest.raises(VsyncError):
        rates.check(LOADS["election"], [first, second])


@pytest.mark.parametrize("arguments", [["--only", "pigeon"], ["-s", BASE], ["--base", "/"], ["-n", "0"]])
def test_wrong_options_are_refused(arguments):
    assert main(arguments) == 2
