"""Rings on the loopback whose nodes are embedded in programs, a process each."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from vsync import ClusterConfig, Peer
from vsync.runtime.node import Node
from vsync.service import Service
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.config import TransportConfig

KEY = ClusterKey(bytes(range(32)))  #: the same in all processes


def configs(ports: Iterable[int]) -> list[ClusterConfig]:
    """Return the configuration of each node of such a ring: one node for each port."""
    peers = tuple(Peer(n, f"n{n}", (f"127.0.0.1:{port}",)) for n, port in enumerate(ports, 1))
    return [ClusterConfig("bench", peer.node, peers) for peer in peers]


@contextlib.contextmanager
def joined(
    config: ClusterConfig,
    transport: TransportConfig,
    services: Sequence[Service] | None = None,
    process: bool = False,
) -> Iterator[Node]:
    """Start a node in this program and wait until all nodes are in its view. The arguments are those of
    ``vsync.Node``, but the transport needs no key.
    """
    transport = replace(transport, key=transport.key or KEY)
    with Node(config=config, transport=transport, services=services, process=process) as node:
        for view in node.views():
            if len(view.members) == len(config.peers) and not view.transitional:
                break
        yield node
