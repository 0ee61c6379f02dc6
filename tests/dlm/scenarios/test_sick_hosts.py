"""What a host that pauses, stalls or loses packets costs the healthy ones, in virtual time."""

from functools import partial
from random import Random
from statistics import mean

import pytest

from tests.lab.lock_bench.simulated import lab, loss
from tests.lab.lock_bench.simulated.command import simulated
from tests.lab.lock_bench.simulated.lab import MS, Lab, S
from tests.lab.lock_bench.simulated.program import Program
from tests.lab.lock_bench.simulated.sickness_matrix import TIMERS, main, measure
from tests.lab.lock_bench.simulated.sicknesses import SICKNESSES
from tests.lab.locks.mutants import NO_ROLL_CALL
from tests.lab.ring_bench.report.options import Options
from vsync.types.views import ClusterConfig, QuorumConfig


@pytest.mark.parametrize(("seed", "name"), list(enumerate(SICKNESSES)))
@pytest.mark.long(except_every=3)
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


def test_a_healthy_holder_lapses_without_the_roll_call():
    with NO_ROLL_CALL.alive():
        assert main(["--only", "second silent in commit", "--timers", "default", "--seconds", "4"]) == 1


@pytest.mark.long
def test_repeated_losses_do_not_make_the_search_for_the_token_slower(monkeypatch):
    """In virtual time, a lost frame should cost about 10 ms, and a few in a row should be rare."""
    monkeypatch.setattr(loss, "PERCENTS", (5,))
    _, lossy = simulated(Options(["sim-loss"], rounds=2), lambda text: None)
    assert lossy.p99_us < 50 * MS


@pytest.mark.long
def test_a_host_that_keeps_stalling_rarely_delays_the_locks_of_others():
    """The token must not rotate early after most locks, because it would get stuck at that host."""
    lab, grants, chance = Lab(3, 250, seed=2), [], Random(1)
    carry, stall, period = lab.carry, 150 * MS, 200 * MS

    def carry_late(sender, receiver, packet, at):
        carry(sender, receiver, packet, at + max(0, stall - at % period) * (sender == 3))

    lab.carry = carry_late
    for host in lab.hosts[:2]:
        Program(lab, host, grants).repeat(lab.new_name, pause=lambda: int(chance.expovariate(1 / 30) * MS))
    lab.run(20 * S)
    assert mean(grant.granted - grant.asked for grant in grants) < stall / 10
