"""A program that asks for far more locks than its node can grant slows only itself.

The daemons have the settings of ``vsync init`` and 100 millicores each. Rates are compared only within one run.
"""

import os

import pytest

from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.overload.phases import MULTIPLES, NORMAL_S, Conditions, overload
from tests.lab.ring_bench.report.options import Options
from tests.released.cluster import LAST, Package
from vsync.transport.config import TransportConfig

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.alone]

GOODPUT = 60  #: per cent of the capacity


def measure(**conditions):
    """Return the figures of a run in which the node was overloaded, and nobody else was affected."""
    rows = overload(Bench(TransportConfig().kind, Options(rounds=1), print), Conditions(**conditions))
    found = {row.case: row.value for row in rows}
    print(found)
    assert found[f"offered at {max(MULTIPLES)}x, of capacity"] > 200, "the machine is too slow to overload the node"
    assert found["view changes"] == found["interrupted, local"] == found["interrupted, remote"] == 0
    return found


def test_goodput_does_not_collapse_and_others_are_not_interrupted():
    found = measure()
    for multiple in MULTIPLES:
        assert found[f"granted at {multiple}x, of capacity"] >= GOODPUT
    assert found[f"recovery, observed for {NORMAL_S:g} s"] < NORMAL_S, "the normal rate has not returned"


def test_the_library_of_the_last_release_interrupts_nobody(tmp_path):
    measure(library=Package.install(LAST, tmp_path).modules)


@pytest.mark.skipif(os.geteuid() != 0, reason="to connect as another user takes root")
def test_30_local_processes_interrupt_nobody():
    measure(is_local=True, processes=30)
