"""Starts the servers of each system, and knows how programs use them."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from tests.lab.feature_bench import programs
from tests.lab.feature_bench.results import ASYNCIO, BASE, EMBEDDED, ETCD, PEERS, REMOTE, TLS, Options
from tests.lab.lock_bench.compare.checkout import OWN_TREE, CheckoutCluster, library_of
from tests.lab.lock_bench.peers.services import Server
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.worker_processes import Job, Workers
from vsync.testing.local_cluster import LocalCluster


class Servers(NamedTuple):
    """The running servers of one system. Embedded nodes start only with their programs."""

    jobs: Sequence[Job]  #: which the programs take in turn
    pids: Sequence[int] = ()
    cluster: LocalCluster | None = None  #: of our daemons
    tree: Path = OWN_TREE  #: has the library for the programs

    @contextmanager
    def programs(self, count: int) -> Iterator[Workers]:
        """Start programs that use these servers."""
        with library_of(self.tree), Workers(itertools.islice(itertools.cycle(self.jobs), count)) as workers:
            yield workers


def start_servers(stack: ExitStack, system: str, options: Options) -> Servers:
    """Start the servers, which ``stack`` stops. Raises ``VsyncError``."""
    with data_in(options.directory(system)):
        if peer := PEERS.get(system):
            server = stack.enter_context(Server(peer.service, peer.deployment == TLS, options.nodes))
            if peer.service == ETCD:
                return Servers([(programs.as_etcd, (server.ports, server.tls))], server.pids)
            return Servers([(programs.as_zookeeper, (server.ports,))], server.pids)
        if system == EMBEDDED:
            files = stack.enter_context(closing(LocalCluster(options.nodes)))
            return Servers([(programs.as_node, (node.config, options.nodes)) for node in files.nodes])
        # Each interface has its own daemons, so that the names and sessions of another cannot slow it down.
        tree = options.base if system == BASE and options.base else OWN_TREE
        cluster = CheckoutCluster(tree, nodes=options.nodes)
        address = RemoteAccess(cluster).url if system == REMOTE else None
        stack.enter_context(cluster)
        urls = [address(node.name) if address else node.url for node in cluster.nodes]
        jobs = [(programs.as_client, (url, system == ASYNCIO)) for url in urls]
        return Servers(jobs, [node.pid for node in cluster.nodes], cluster, tree)


@contextmanager
def data_in(directory: Path) -> Iterator[None]:
    """Let the servers that start in this block keep their data below ``directory``."""
    with patch("tempfile.tempdir", str(directory)):
        yield
