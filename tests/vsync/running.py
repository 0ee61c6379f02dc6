"""Nodes that run in this process."""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import Any

import vsync
from tests.timers import timers
from tests.vsync.support import ALONE, FakeCore
from vsync.runtime.loop import Loop
from vsync.runtime.storage.state_directory import MemoryStorage
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer


class Running:
    """A loop on its thread, with a fake core and a network of two."""

    def __init__(self, storage: Any = None) -> None:
        self.hub = MemoryHub()
        self.peer = self.hub.transport(2)
        self.core = FakeCore()
        self.storage = storage or MemoryStorage()
        self.loop = Loop(self.core, self.hub.transport(1), self.storage)  # type: ignore[arg-type]
        self.thread = threading.Thread(target=self.loop.run)
        self.thread.start()

    def put(self, *outputs: Any) -> None:
        self.loop.post(lambda: self.core.out.extend(outputs))

    def join(self) -> None:
        self.thread.join(20)
        assert not self.thread.is_alive()


def alone() -> ClusterConfig:
    return replace(ALONE, timing=timers(keep=0))


def cluster(addresses: list[str] | None = None) -> ClusterConfig:
    addresses = addresses or [f"127.0.0.1:{n}" for n in (1, 2, 3)]
    peers = tuple(Peer(n, name, (a,)) for (n, name), a in zip(enumerate("abc", 1), addresses, strict=True))
    return ClusterConfig("test", 1, peers, timers(keep=0))


def wait_for_members(node: vsync.Node | vsync.Client, count: int) -> vsync.ClusterView:
    return next(v for v in node.views() if len(v.members) == count and not v.transitional)
