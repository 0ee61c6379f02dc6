"""Direct paths that become slow, together with the other faults of a seed."""

from dataclasses import replace

import pytest

from tests.lab.locks.workload import lock_plugins
from tests.lab.ring.simulator.options import SECOND, draw, quiet
from tests.lab.ring.simulator.run import run

SLOW_US = 40_000


@pytest.mark.long
def test_only_slow_paths_are_suspended_and_the_view_stays():
    options = quiet(1, 3)
    result = run(replace(options, slow_udp=SLOW_US))
    assert result.violation is None
    assert result.views <= run(options).views  # those of the start


@pytest.mark.long
def test_a_seed_with_slow_paths_replays():
    options = replace(draw(1, 3), slow_udp=SLOW_US)
    assert run(options).trace.hash == run(options).trace.hash


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 13))
def test_slow_paths_break_no_rule_of_the_ring_or_the_locks(seed):
    options = replace(draw(seed, 3, 8 * SECOND), slow_udp=SLOW_US)
    assert run(options, lock_plugins(seed) if seed % 2 else ()).violation is None
