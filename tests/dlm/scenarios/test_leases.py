"""Nodes whose ``[timing] lease_ms`` differs. The simulator's rule GRANT-Q2 watches that a lock has one holder."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest

from dlm.table.copies import lease
from dlm.table.copies.lease import Leases
from tests.dlm.stage import Stage
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.options import Options, draw, scaled
from tests.lab.ring.simulator.run import run
from vsync.quorum import counted_node_list
from vsync.testing.evs_views import Violation

SHORT = scaled(0.2).lease
LONG = 5 * SHORT
LONG_S = LONG / 1e6


@contextmanager
def not_agreed() -> Iterator[None]:
    """The nodes do not agree on settings, as in a cluster of which one node has never come."""
    with patch.object(counted_node_list, "_with_settings", lambda node_list, entries: node_list):
        yield


@contextmanager
def all_alike() -> Iterator[None]:
    """Each node takes its own lease for everybody's, whatever the others say."""
    known = lease.leases_of

    def unknown(entries: object) -> Leases:
        return known(entries)._replace(by_node={}, known=0)  # type: ignore[arg-type]

    with patch.object(lease, "leases_of", unknown):
        yield


def stands_still(seed: int) -> None:
    """3 has the longer lease and the lock. Its daemon stops, and somebody else wants the lock."""
    stage = Stage(seed, leases=(SHORT, SHORT, LONG))
    _, held = stage.holding(3)
    stage.cluster.advance(0.1)
    waits = stage.locks.lock(stage.client(1), b"r")
    stage.cluster[3].pause()
    stage.granted(waits)
    assert not held.valid()
    stage.end()


def all_others_restart(seed: int) -> None:
    """.. and the two others have died meanwhile, so nobody who runs has ever heard of 3's lease."""
    stage = Stage(seed, leases=(SHORT, SHORT, LONG))
    _, held = stage.holding(3)
    stage.cluster.advance(0.1)
    stage.cluster[3].pause()
    for node in (1, 2):
        stage.cluster.crash(node)
        stage.cluster.restart(node)
    stage.granted(stage.locks.lock(stage.client(1), b"r"))
    assert not held.valid()
    stage.end()


def comes_from_longer_leases(seed: int) -> None:
    """2 and 3 have long leases. 1 with a short one joins them, and 3 stops at any point of that."""
    stage = Stage(seed, leases=(SHORT, LONG, LONG))
    stage.cluster.crash(1)
    stage.until(lambda: stage.cluster[3].view is not None and stage.cluster[3].view.nodes == (2, 3))
    stage.cluster.advance(LONG_S + 0.1)
    _, held = stage.holding(3)
    stage.cluster.advance(0.1)
    stage.cluster.restart(1)
    waits = stage.locks.lock(stage.client(1), b"r")
    stage.cluster.advance(0.004 * seed)
    stage.cluster[3].pause()
    stage.granted(waits, within=10)
    assert not held.valid()
    stage.end()


def unequal(seed: int) -> Options:
    """The random faults of this seed, and a node with another lease than the others."""
    options = draw(seed, 3)
    lease = options.timing.lease
    leases = [lease] * 3
    leases[seed % 3] *= 4
    return replace(options, leases=tuple(leases), upgrade=0)


@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.long(except_every=3)
def test_random_faults(seed: int) -> None:
    assert run(unequal(seed), [LockPlugin(seed)]).violation is None


SCENARIOS = (stands_still, all_others_restart, comes_from_longer_leases)


@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.long(except_every=3)
def test_one_valid_holder(scenario: object) -> None:
    scenario(0)  # type: ignore[operator]
    with not_agreed():
        for seed in range(16):
            scenario(seed)  # type: ignore[operator]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_checker_finds_two_if_each_goes_by_its_own_lease(scenario: object) -> None:
    """The same runs, by nodes that pay no heed to what others say."""
    with not_agreed(), all_alike(), pytest.raises(Violation, match="GRANT-Q2"):
        for seed in range(16):
            scenario(seed)  # type: ignore[operator]
