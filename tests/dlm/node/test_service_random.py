"""Random operations, deliveries, views, deaths and time on the bus; the bus's own checks after every step.

Checked all the time: no two incompatible valid handles, fences rise, equal tables at equal positions, every request
answered at most once. Checked at the end: every request answered exactly once, one table everywhere, and empty.
A seed is the whole run: ``test_random[3-17]`` is 3 nodes, seed 17.
"""

from __future__ import annotations

import random

import pytest

from tests.dlm.bus import Bus
from tests.dlm.random_steps import finish, step, unanswered


@pytest.mark.parametrize("seed", range(24))
@pytest.mark.long(except_every=4)
@pytest.mark.parametrize("nodes", [3, 5])
def test_random(nodes: int, seed: int) -> None:
    rng = random.Random(seed * 10 + nodes)
    bus = Bus(nodes)
    for _ in range(200):
        step(bus, rng)
    finish(bus)
    assert unanswered(bus) == []
    for node in bus.alive():
        for name in node.table.names.values():
            assert name.resource is None or not name.resource.locks
        assert not len(node.service.replica.outbox)
        assert not node.service.replica.outbox.under_way
