"""A single node answers KEEP only after a write, which may be slow or fail (M21)."""

import pytest

from tests.dlm.keeping import LEASE_S, KeepStage
from vsync.testing import virtual_node


@pytest.mark.parametrize("leases", [0.01, 0.2, 0.4, 0.7])
def test_a_stop_waits_for_the_write_that_keeps_its_locks(monkeypatch, leases):
    stage = KeepStage(nodes=1)
    _, held = stage.holder(remote=False, keep=None)
    monkeypatch.setattr(virtual_node, "_SYNC_US", round(leases * LEASE_S * 1e6))
    stage.stop(1)
    stage.cluster.advance(LEASE_S / 10)
    assert held.valid


def test_a_failed_write_leaves_the_client_with_the_secret_that_the_table_has(monkeypatch):
    stage = KeepStage(nodes=1, stable=True)
    _, held = stage.holder(remote=False, keep=None)
    stage.cluster.advance(2)
    node, [lock] = stage.cluster[1], stage.kept(1)
    ticket, secret = lock.kept.ticket, held._record.kept.secret

    def fail(write):
        node.scheduler.after(1000, lambda: node._input(lambda now: node.core.keep_stored(False, now)))

    monkeypatch.setattr(node, "_store_keep", fail)
    stage.stop(1)
    kept = held._record.kept
    assert lock.kept.ticket == ticket or kept.secret != secret or kept.next_secret
