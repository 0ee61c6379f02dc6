"""The rule FENCED judges attempts to fence a node, and not queries of its power state."""

from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from dlm.table.lockspace_options import Options
from tests.lab.locks.node_failures import NodeFailures
from tests.lab.ring.simulator.cluster import SimCluster
from vsync.testing.evs_views import Violation


@pytest.mark.parametrize(("reboot", "status"), [(0, None), (1, 0)])
def test_a_status_query_does_not_change_the_result_of_an_attempt(reboot, status):
    cluster = SimCluster(2)
    failures = NodeFailures(SimpleNamespace(cluster=cluster), Options(fencing=True), 0, Random(1))
    results = iter([(1, reboot, b""), (1, status, b"")])
    failures._switch = lambda _: next(results)
    for action in (b"reboot", b"status"):
        failures.program(cluster[1], SimpleNamespace(stdin=b"action=%s\nnodename=n2\n" % action))
    fenced = SimpleNamespace(name="dlm.fenced", who=SimpleNamespace(node=1), fields={"target": "n2"})
    is_accepted = False
    with suppress(Violation):
        failures._check_fenced(fenced)
        is_accepted = True
    assert is_accepted == (reboot == 0)
