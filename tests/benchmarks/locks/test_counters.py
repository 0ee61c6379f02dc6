"""The benchmark of counters runs, and both systems count without a repetition."""

import pytest

from tests.lab.lock_bench import counters
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.peers.services import missing
from tests.lab.ring_bench.report.options import Options


@pytest.mark.live
@pytest.mark.long
@pytest.mark.skipif(bool(missing(counters.PEER)), reason=missing(counters.PEER))
def test_each_case_has_a_rate_beside_etcd(monkeypatch):
    monkeypatch.setattr(counters, "CALLERS", 2)
    monkeypatch.setattr(counters, "CASES", (("one counter", 2, True), ("a counter each", 2, False)))
    monkeypatch.setattr(counters, "TURN_S", 0.2)
    rows = list(counters.counters(Bench("zmq", Options(rounds=1, peers=True), print)))
    assert [(row.case, row.peer) for row in rows] == [(case, counters.PEER) for case, *_ in counters.CASES]
    assert all(row.value > 0 and row.peer_value > 0 for row in rows)
