"""Clients in network namespaces of their own, whose cables are cut. The checkers of every storm judge them."""

import pytest

from dlm.testing.storm.remote import RemoteStorm
from dlm.testing.storm.run import Plan
from tests.live.arena import needs_network, short

pytestmark = [pytest.mark.live, pytest.mark.long, needs_network]


def test_never_two_holders(tmp_path):
    with RemoteStorm(Plan(seed=20, clients=4, fast=True, pace=0.02), short(tmp_path)) as storm:
        for fault in "leave", "kill", "minority":
            storm.strike(fault)
        verdict = storm.finish()
    assert verdict.good, verdict.report()
    assert verdict.lost
