"""Each fault of the storm, on five nodes with default timers. The storm runs until the last test of this file."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.effort import sample
from tests.lab.locks.storm.faults import FAULTS
from tests.lab.locks.storm.run import Plan
from tests.live.arena import KEEP_TIMES, Arena, needs_network

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(400)]


@pytest.fixture(scope="module", params=KEEP_TIMES)
def arena(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Arena]:
    arena = Arena(Plan(seed=5, nodes=5, keep_leases=request.param), tmp_path_factory)
    yield arena
    arena.finish()


@needs_network
@pytest.mark.parametrize("fault", sample(FAULTS, one_in=4))
def test_all_is_in_order_after(arena: Arena, fault: str) -> None:
    arena.strike(fault)
