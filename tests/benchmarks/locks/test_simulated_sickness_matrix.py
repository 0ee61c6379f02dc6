"""A sample of the sickness matrix."""

from functools import partial

import pytest

from tests.lab.lock_bench.simulated import lab
from tests.lab.lock_bench.simulated.lab import MS
from tests.lab.lock_bench.simulated.sickness_matrix import TIMERS, main, measure
from tests.lab.lock_bench.simulated.sicknesses import ONE_PAUSE, SICKNESSES
from tests.lab.locks.mutants import NO_ROLL_CALL
from vsync.types.views import ClusterConfig, QuorumConfig


@pytest.mark.parametrize(("seed", "name"), list(enumerate(SICKNESSES)))
def test_no_healthy_holder_lapses(seed, name):
    outcome = measure(name, SICKNESSES[name].least_nodes, seed, seconds=5)
    assert not outcome.healthy_lapsed
    assert outcome.longest_wait < TIMERS["default"].lease


@pytest.mark.long
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("name", [name for name, sickness in SICKNESSES.items() if sickness.hosts == 1])
def test_one_sick_host_costs_no_longer_wait_under_last_man_standing_than_under_majority(name, nodes, monkeypatch):
    nodes = max(nodes, SICKNESSES[name].least_nodes)
    majority = measure(name, nodes, nodes // 2, seconds=6)
    monkeypatch.setattr(lab, "ClusterConfig", partial(ClusterConfig, quorum=QuorumConfig("last_man_standing")))
    last_man_standing = measure(name, nodes, nodes // 2, seconds=6)
    assert not last_man_standing.healthy_lapsed
    assert last_man_standing.longest_wait <= majority.longest_wait


def test_a_silent_host_loses_its_lock_and_costs_the_others_a_token_timeout():
    outcome = measure("silent", 3, 0, seconds=4)
    assert outcome.sick_lapsed
    assert 700 * MS < outcome.longest_wait < 1_300 * MS
    assert outcome.served == pytest.approx(1 - outcome.longest_wait / (4_000 * MS))


def test_the_summary_has_a_column_for_each_set_of_timers(capsys):
    assert main(["--only", ONE_PAUSE, "--nodes", "3", "--runs", "1", "--seconds", "3"]) == 0
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert lines[-5:-3] == ["default timers fast timers", "runs in which a healthy holder lapses 0 of 1 0 of 1"]
    assert lines[-1] == f"{ONE_PAUSE} costs ordinary locks 0 of 1 1 of 1"


def test_the_command_fails_without_the_roll_call():
    with NO_ROLL_CALL.alive():
        assert main(["--only", "second silent in commit", "--timers", "default", "--seconds", "4"]) == 1


def test_an_unknown_sickness_is_refused():
    with pytest.raises(SystemExit, match="2"):
        main(["--only", "measles"])
