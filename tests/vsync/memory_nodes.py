"""Embedded nodes on a network in memory, which a test cuts. A busy machine may cause further views at any time."""

from __future__ import annotations

import vsync
from tests.timers import timers
from tests.waiting import until
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer

WAIT = 30


class Nodes:
    """Nodes 1 to ``count``, with state directories in ``folder``; ``with`` starts and stops them."""

    def __init__(self, folder, count=3):
        self.hub, self.folder, self.running = MemoryHub(), folder, {}
        self.peers = tuple(Peer(n, f"n{n}", (f"127.0.0.1:{n}",)) for n in range(1, count + 1))

    def __getitem__(self, number):
        return self.running[number]

    def start(self, number):
        config = ClusterConfig("test", number, self.peers, timers(keep=0))
        transport, state_dir = self.hub.transport(number), self.folder / str(number)
        node = vsync.Node(config=config, transport=transport, state_dir=state_dir, services=[], recorder_bytes=0)
        self.running[number] = node.start()
        return node

    def kill(self, number):
        self.running.pop(number).stop(graceful=False)

    def cut(self, number):
        for other in self.peers:
            self.hub.cut(number, other.node) if other.node != number else None

    def together(self, *numbers):
        def seen(number):
            view = self[number].status()["view"] or {"members": ()}
            return tuple(member["id"] for member in view["members"])

        until(lambda: all(seen(number) == numbers for number in numbers), f"a view of {numbers}", WAIT)

    def __enter__(self):
        for peer in self.peers:
            self.start(peer.node)
        self.together(*self.running)
        return self

    def __exit__(self, *_):
        for number in list(self.running):
            self.kill(number)
