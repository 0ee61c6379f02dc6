"""Clients in network namespaces of their own, whose cables are cut. The checkers of every storm judge them."""

import pytest

from tests.lab.locks.storm.losses import fates
from tests.lab.locks.storm.remote import RemoteStorm
from tests.lab.locks.storm.run import Plan
from tests.live.arena import needs_network, short

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, needs_network]


def test_never_two_holders(tmp_path):
    with RemoteStorm(Plan(seed=20, clients=4, fast=True, pace=0.02, keep_leases=0), short(tmp_path)) as storm:
        for fault in "leave", "kill", "minority":
            storm.strike(fault)
        verdict = storm.finish()
    assert verdict.good, verdict.report()
    assert verdict.lost


@pytest.mark.parametrize("fault", ["leave", "kill", "minority"])
def test_kept_locks_move_and_have_one_holder(tmp_path, fault):
    with RemoteStorm(Plan(seed=20, clients=4, pace=0.02), short(tmp_path)) as storm:
        while storm.counts[fault] < 8 and not fates(storm.notes.all)[0]:  # it may hit a node without a holder
            storm.strike(fault)
        verdict = storm.finish()
    assert verdict.good, verdict.report()
    assert fates(storm.notes.all)[0]
