"""Locks on whole clusters under virtual time: what the seeds meet, and scenarios that have a name.

``python -m tests.sim locks --seeds 1..2000 --budget-seconds 600`` hunts for longer than a test may.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from dlm.protocol.modes import NONE, PR
from tests.dlm.stage import Stage
from tests.lab.locks.mutants import CUT_OFF, keeping
from tests.lab.locks.workload import LockOptions, LockPlugin
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run


def adoptions_to_expect(seed: int) -> float:
    """A measure for the rarest event: it needs persistent locks whose clients end."""
    locks = LockOptions.draw(seed, 1_000_000, 100_000)
    return locks.flags * locks.end * locks.clients / locks.interval


@pytest.mark.long
def test_what_is_rare_is_met() -> None:
    """A rule that no run comes near is not checked. The programs have a test of their own."""
    missing = {"altmode", "valnotvalid", "orphan", "timeout", "deadlock", "advice", "together", "broken"}
    for seed in sorted(range(1, 301), key=adoptions_to_expect, reverse=True):
        ring = draw(seed, 3)
        plugin = LockPlugin(seed, replace(LockOptions.draw(seed, ring.chaos, ring.timing.token), programs=None))
        assert run(ring, [plugin]).violation is None
        missing -= set(plugin.met)
        if not missing:
            return
    raise AssertionError(f"not met in 300 runs: {missing}")


@pytest.mark.long
def test_locks_that_are_cached_by_default_are_used_again_under_faults() -> None:
    count = 0
    for seed in range(1, 21):
        (plugin,) = keeping(seed)
        assert run(replace(CUT_OFF, seed=seed), [plugin]).violation is None
        count += plugin.programs.met["taken again by default"]
        if count >= 50:
            return
    raise AssertionError(f"only {count} uses")


@pytest.mark.long
def test_locks_are_granted_in_these_runs() -> None:
    plugins = [LockPlugin(seed) for seed in range(1, 6)]
    for seed, plugin in enumerate(plugins, 1):
        assert run(draw(seed, 3), [plugin]).violation is None
    assert sum(plugin.granted for plugin in plugins) > 20


@pytest.mark.long
def test_a_seed_replays_exactly() -> None:
    first, second = (run(draw(5, 4), [LockPlugin(5)]) for _ in range(2))
    assert first.trace.hash == second.trace.hash


class TestFrames:
    """How many messages an operation costs."""

    def sent(self, stage: Stage) -> int:
        return sum(locker.status()["sent"] for locker in stage.locks.lockers.values())

    def test_a_private_name_costs_none(self) -> None:
        stage = Stage()
        client, handle = stage.holding(1)
        stage.locks.unlock(handle)
        for refills in (1, 0):  # the first block of fencing tokens is small
            before = self.sent(stage)
            for _ in range(20):
                operation = stage.locks.lock(client, b"r")
                assert operation.ok, "answered at once, without the network"
                assert stage.locks.unlock(operation.handle).ok
            stage.cluster.advance(0.2)
            assert self.sent(stage) == before + refills
        stage.end()

    def test_a_shared_name_costs_one_multicast_an_operation(self) -> None:
        stage = Stage()
        stage.holding(1, mode=PR)
        stage.holding(2, mode=PR)  # a stranger's request has made the name Shared
        stage.cluster.advance(0.5)
        client = stage.client(3)
        for verb in ("lock", "unlock"):
            before = self.sent(stage)
            if verb == "lock":
                operation = stage.locks.lock(client, b"r", PR)
            else:
                operation = stage.locks.unlock(operation.handle)
            stage.granted(operation)
            assert self.sent(stage) == before + 1
        stage.end()


class TestScenarios:
    """What operators expect; those of the pitfalls are in ``scenarios/test_pitfalls_*.py``."""

    def test_a_holder_keeps_its_lock_over_another_nodes_death(self) -> None:
        stage = Stage()
        _, held = stage.holding(1)
        stage.cluster.crash(3)
        stage.until(lambda: stage.cluster[1].view is not None and stage.cluster[1].view.nodes == (1, 2))
        stage.cluster.advance(1.0)
        assert held.valid()
        stage.end()

    def test_a_minority_grants_nothing_and_its_handles_lapse(self) -> None:
        stage = Stage()
        _, held = stage.holding(1)
        stage.cluster.partition({1}, {2, 3})
        stage.cluster.advance(2.0)
        assert not held.valid()
        client = stage.client(1)
        waits = stage.locks.lock(client, b"new")
        fails = stage.locks.lock(client, b"newer", no_quorum="fail")
        stage.cluster.advance(1.0)
        assert waits.ok is None
        assert fails.ok is False
        assert fails.data["code"] == "no_quorum"
        stage.cluster.heal()
        stage.granted(waits)
        stage.end()

    def test_a_dead_clients_locks_go_at_once(self) -> None:
        stage = Stage()
        client, _ = stage.holding(1)
        operation = stage.locks.lock(stage.client(2), b"r")
        stage.cluster.advance(0.3)
        assert operation.ok is None
        stage.locks.end(client)
        stage.granted(operation, within=0.1)
        stage.end()

    def test_a_graceful_leave_costs_no_lease(self) -> None:
        stage = Stage()
        _, held = stage.holding(1)
        operation = stage.locks.lock(stage.client(2), b"r")
        stage.cluster.advance(0.3)
        stage.cluster[1].leave()
        stage.granted(operation, within=0.2)  # a lease is 0.4 s
        assert held.mode == NONE or not held.valid()
        stage.end()
