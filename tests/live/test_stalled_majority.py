"""Two of three real daemons are stopped with SIGSTOP, and then continue."""

import time
from contextlib import ExitStack, closing

import pytest

import dlm
from tests.live.helpers import status, works
from tests.timers import LiveCluster, timers
from tests.waiting import until
from vsync.transport.config import TRANSPORTS

pytestmark = [pytest.mark.live, pytest.mark.long]

STALL_LEASES = 2.5


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_the_node_that_did_not_stall_keeps_its_lock(transport):
    with LiveCluster(settings={"transport": transport}) as cluster, ExitStack() as opened:
        clients = {node.name: opened.enter_context(closing(dlm.connect(node.url))) for node in cluster.nodes}
        held = {name: client.acquire(name, timeout=90) for name, client in clients.items()}
        fences = {name: lock.fence for name, lock in held.items()}
        earlier = {view["id"] for name in cluster.names for view in status(cluster, name)["history"]}

        cluster.stop("b")
        cluster.stop("c")
        time.sleep(STALL_LEASES * timers().lease / 1e6)
        until(lambda: not status(cluster, "a")["view"]["primary"], "a has formed its own ring")
        assert (held["a"].kept, held["a"].valid, held["a"].lost.reason) == (False, False, "lease")
        cluster.cont("b")
        cluster.cont("c")

        cluster.wait_view(cluster.names)
        works(cluster)
        views = [view for view in status(cluster, "b")["history"] if view["id"] not in earlier]
        assert not [view for view in views if view["primary"] and len(view["members"]) < len(cluster.names)]
        until(lambda: all(lock.valid for lock in held.values()), "all locks are valid again")
        assert {name: lock.fence for name, lock in held.items()} == fences
