"""The main job on three real daemons with calm timers. This is one of the README's quick tests."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dlm
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = pytest.mark.smoke

PATIENCE_S = 90


def test_a_lock_excludes_and_passes_on_when_its_node_crashes():
    with (
        LiveCluster(3) as cluster,
        ThreadPoolExecutor(1) as pool,
        closing(dlm.connect(cluster["a"].url)) as at_a,
        closing(dlm.connect(cluster["b"].url)) as at_b,
        closing(dlm.connect(cluster["c"].url)) as at_c,
    ):
        with at_c.lock("report", timeout=PATIENCE_S) as first:
            assert at_a.try_lock("report") is None
        second = at_a.acquire("report", timeout=PATIENCE_S)
        bystander = at_c.acquire("ledger", timeout=PATIENCE_S)

        def take_over():
            with at_b.lock("report", timeout=PATIENCE_S) as third:
                return third.fence, third.valid, second.valid

        successor = pool.submit(take_over)
        until(lambda: at_c.show("report").waiters, "the request of node b")
        assert second.valid
        cluster.kill("a")

        fence, is_valid, has_two_holders = successor.result()
        assert is_valid
        assert not has_two_holders
        assert first.fence < second.fence < fence
        with pytest.raises(dlm.LockLost):
            second.release()
        assert bystander.wait_valid(PATIENCE_S)
        bystander.release(wait=True)
