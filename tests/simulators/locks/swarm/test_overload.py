"""Seeds with slow CPUs and a greedy user break no rule, and reach the states in which requests wait."""

from __future__ import annotations

from dataclasses import replace
from statistics import median

import pytest

from tests.lab.locks.swarm.overload.callers import Greedy
from tests.lab.locks.swarm.overload.scripts import NODES, SCALE, SCALED, SECOND, Overload
from tests.lab.locks.swarm.plan import draw_overload, draw_plan
from tests.lab.locks.swarm.rare_states import OVERLOAD_STATES
from tests.lab.locks.swarm.run import run_plan
from tests.lab.ring.simulator.options import LinkOptions
from tests.lab.ring.simulator.slow_cpu import CpuOptions
from tests.sim.checks import meet_all


@pytest.mark.long
def test_a_seed_repeats_itself():
    assert run_plan(draw_overload(1)).trace == run_plan(draw_overload(1)).trace


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_reach_every_state():
    meet_all("overload", OVERLOAD_STATES)


@pytest.mark.long
def test_tiny_budgets_let_requests_wait_in_ordinary_seeds():
    seeds = (seed for seed in range(1, 101) if not draw_plan(seed).overload)
    meet_all("swarm", ("requests waited in the window", "requests waited at the node"), seeds)


def steady_burst(cpu, programs, has_window, load, seconds):
    """Return a plan in which local programs call ``acquire(timeout=1)`` at a constant rate."""
    script = Overload(
        cpu, NODES, 1, programs, are_remote=False, has_window=has_window, calls=("timed",), load=load,
        duration=seconds * SECOND, clump=10, was_fast=False, kills=False, loses_quorum=False,
    )  # fmt: skip
    return replace(draw_overload(1), overload=script)


@pytest.mark.long
def test_the_allowance_grows_although_the_network_is_slow():
    """A rotation takes longer than the target of a visit. The least allowance would waste most of the CPU time."""
    plan, hop = steady_burst(CpuOptions(SCALE, 0.3), programs=1, has_window=False, load=1, seconds=1), 25_000
    outcome = run_plan(replace(plan, ring=replace(plan.ring, links=LinkOptions(hop, hop))))
    rotations = 2 * SECOND // (len(NODES) * hop)  # until the last timeout
    assert outcome.granted > 3 * rotations * SCALED["vsync.core.overload.LEAST"]
    assert not outcome.rule, outcome.text


@pytest.mark.long
def test_late_requests_yield_to_those_that_can_still_be_granted(monkeypatch):
    """In strict FIFO order, each request would reach the node at the end of its timeout."""
    left = []
    monkeypatch.setattr(Greedy, "arrived", lambda self, args: left.append(args.get("timeout_us", SECOND)))
    outcome = run_plan(steady_burst(CpuOptions(3 * SCALE), programs=1, has_window=True, load=4, seconds=5))
    assert median(left) > SECOND // 4
    assert not outcome.rule, outcome.text


@pytest.mark.long
def test_sent_requests_are_granted_within_their_timeouts_under_a_cpu_quota(monkeypatch):
    """A call accepts a grant that is a little late, so the number of grants does not show this."""
    took, acquire = [], Greedy._do_timed

    async def timed(self, name):
        began = self._clock.now
        held = await acquire(self, name)
        took.append(self._clock.now - began)
        return held

    monkeypatch.setattr(Greedy, "_do_timed", timed)
    cpu = CpuOptions(3 * SCALE, has_quota=True)
    outcome = run_plan(steady_burst(cpu, programs=1, has_window=True, load=4, seconds=5))
    assert sum(each > SECOND for each in took) < 0.02 * len(took)
    assert not outcome.rule, outcome.text
