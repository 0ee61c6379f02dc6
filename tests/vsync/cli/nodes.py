"""Nodes for tests of the ``vsync`` command."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import vsync
from tests.timers import timers
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer

CONFIG = ClusterConfig(
    "prod",
    1,
    (Peer(1, "alpha", ("127.0.0.1:7001",), votes=2), Peer(2, "beta", ("127.0.0.1:7002",))),
)


def start(folder: Path, config: ClusterConfig) -> vsync.Node:
    config = replace(config, timing=timers(keep=0))
    transport = MemoryHub().transport(1)
    node = vsync.Node(config=config, transport=transport, services=[], socket=folder / "s", temporary=True)
    node.start()
    next(v for v in node.views() if not v.transitional)
    return node


def bootstrap(node: vsync.Node) -> None:
    """The other nodes have never been there."""
    with vsync.Client._for_one_group(node.channel()) as client:
        assert client.bootstrap()
    next(v for v in node.views() if v.primary)
