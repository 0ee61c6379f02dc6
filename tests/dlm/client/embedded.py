"""Nodes in this process that grant their first lock immediately."""

from contextlib import contextmanager
from dataclasses import replace

import vsync
from dlm.plugin import service
from tests.timers import timers
from tests.vsync.support import ALONE
from tests.waiting import until
from vsync.transport.in_memory import MemoryHub


def skip_first_grace_period(*nodes):
    """Wait until these new nodes form one primary view, and let them grant locks.

    A cluster waits for one lease after its start, because earlier locks may still be held. A new one has none.
    """

    def together():
        views = [node.status()["view"] for node in nodes]
        return all(view and view["primary"] and len(view["members"]) == len(nodes) for view in views)

    until(together, f"a view of {len(nodes)}")
    for node in nodes:
        lease = node._running._core.by_name["dlm"].replica.lease
        lease.grace_until = lease.unknown_holders_until = 0


@contextmanager
def single_node():
    """Run a cluster of one temporary node, without a keep time."""
    config = replace(ALONE, timing=timers(keep=0))
    transport = MemoryHub().transport(1)
    with vsync.Node(config=config, transport=transport, services=[service(config)], temporary=True) as node:
        skip_first_grace_period(node)
        yield node
