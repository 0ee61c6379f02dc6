"""Embedded nodes that remember nothing cannot know whom their predecessors have served."""

from contextlib import ExitStack, closing, contextmanager

import pytest

import dlm
import vsync
from tests.dlm.client.embedded import skip_first_grace_period
from tests.dlm.client.three import PEERS
from vsync.transport.in_memory import MemoryHub

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


@contextmanager
def running(socket=None):
    """Run three nodes with default settings and without state directories. The first one serves ``socket``."""
    hub = MemoryHub()
    with ExitStack() as stack:
        nodes = []
        for peer, path in zip(PEERS, (socket, None, None), strict=True):
            config = vsync.ClusterConfig("test", peer.node, PEERS)
            nodes.append(
                stack.enter_context(vsync.Node(config=config, transport=hub.transport(peer.node), socket=path))
            )
        yield nodes


def test_nodes_without_a_socket_wait_for_the_kept_locks_of_former_clients(tmp_path):
    socket = tmp_path / "s"
    with closing(dlm.Client(f"unix://{socket}")) as former:
        with running(socket) as nodes:
            skip_first_grace_period(*nodes)
            kept = former.acquire("job", keep=True)
        assert kept.valid
        with running() as nodes, closing(dlm.Client(nodes[1])) as locks, locks.lock("job"):
            assert not kept.valid
