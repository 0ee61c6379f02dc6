"""The benches in virtual time, at small sizes: delay, loss and disks have the effect that they must have."""

from random import Random
from statistics import mean

import pytest

from dlm.table.copies.table_copy import NUMBERS_LIMIT
from tests.lab.lock_bench.simulated import fences, loss, round_trips, views
from tests.lab.lock_bench.simulated.command import simulated
from tests.lab.lock_bench.simulated.lab import MS, Lab, S
from tests.lab.lock_bench.simulated.program import Program
from tests.lab.ring_bench.report.options import Options


def rows(what, rounds=1):
    return list(simulated(Options([what], rounds=rounds), lambda text: None))


def test_a_host_loses_packets_in_both_directions(monkeypatch):
    lab, arrived = Lab(3, MS), []
    for host in lab.hosts:
        host.kill()
        monkeypatch.setattr(host, "receive", arrived.append)
    lab.loss[3] = 1
    for sender, receiver in ((1, 3), (3, 1), (1, 2)):
        lab.carry(sender, receiver, [sender, receiver], lab.clock.now)
    lab.run(2 * MS)
    assert arrived == [[1, 2]]


def test_loss_costs_a_bystander_something_and_the_same_in_every_run(monkeypatch):
    monkeypatch.setattr(loss, "SPAN", S // 2)
    monkeypatch.setattr(loss, "PERCENTS", (10,))
    calm, lossy = found = rows("sim-loss")
    assert 0 < lossy.value < calm.value == lossy.peer_value <= S / loss.PAUSE
    assert rows("sim-loss") == found


@pytest.mark.long
def test_repeated_losses_do_not_make_the_search_for_the_token_slower(monkeypatch):
    """In virtual time, a lost frame should cost about 10 ms, and a few in a row should be rare."""
    monkeypatch.setattr(loss, "PERCENTS", (5,))
    _, lossy = rows("sim-loss", rounds=2)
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


def test_stable_takes_more_round_trips(monkeypatch):
    monkeypatch.setattr(round_trips, "NODES", (3,))
    monkeypatch.setattr(round_trips, "LOCKS", 6)
    found = rows("sim-round-trips")
    assert [row.case for row in found[::2]] == ["quiet, stable", "busy, stable", "hand-over, stable"]
    for stable, added in zip(found[::2], found[1::2], strict=True):
        assert stable.value > 0.9  # another node must have the message
        assert added.value == pytest.approx(stable.value - stable.peer_value, abs=0.01)


@pytest.mark.parametrize("counts_cpu", [False, True])
def test_a_view_waits_for_the_disks(monkeypatch, counts_cpu):
    monkeypatch.setitem(views.CASES, "sim-slow-disks", views.Case("", 3, 50 * MS, counts_cpu, 60 * S))
    took, in_time = rows("sim-slow-disks", rounds=2)
    assert took.value > 2 * 50
    assert (in_time.value, in_time.peer_value) == (2, 2)


def test_a_view_that_does_not_come_has_no_time(monkeypatch):
    monkeypatch.setitem(views.CASES, "sim-slow-disks", views.Case("", 3, 50 * MS, False, MS))
    (in_time,) = rows("sim-slow-disks", rounds=2)
    assert (in_time.value, in_time.peer_value) == (0, 2)


def test_hours_follow_from_the_tokens_of_a_pair(monkeypatch):
    monkeypatch.setattr(fences, "WARM", 20 * MS)
    monkeypatch.setattr(fences, "SPAN", 50 * MS)
    tokens, hours = rows("sim-fences")
    assert tokens.value >= 1
    assert hours.value * 3600 * fences.RATE * tokens.value == pytest.approx(NUMBERS_LIMIT, rel=0.01)
