"""A network of transports."""

from __future__ import annotations

import time
from collections.abc import Callable

import zmq

from vsync.helpers.clock import boot_us
from vsync.transport import Transport
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.config import TransportConfig
from vsync.transport.factory import open_transport
from vsync.types.views import ClusterConfig, Peer


def configuration(node: int, ports: list[int], host: str = "127.0.0.1", links: int = 1) -> ClusterConfig:
    hosts = [host] if links == 1 else [f"127.0.0.{link}" for link in range(1, links + 1)]
    peers = tuple(Peer(n, f"n{n}", tuple(f"{h}:{port}" for h in hosts)) for n, port in enumerate(ports, 1))
    return ClusterConfig("test", node, peers)


def wait(transport: Transport, milliseconds: int) -> bool:
    poller = zmq.Poller()
    for door in transport.pollables:
        poller.register(door, zmq.POLLIN)
    return bool(poller.poll(milliseconds))


def receive(transport: Transport, count: int, again: Callable[[], None] = lambda: None) -> list[bytes]:
    """``count`` frames; ``again`` is called while nothing comes (frames may be lost)."""
    frames: list[bytes] = []
    end = time.monotonic() + 20
    while len(frames) < count:
        transport.fire(boot_us())
        assert time.monotonic() < end, f"only {len(frames)} of {count} frames"
        if wait(transport, 20):
            frames += transport.receive()
        else:
            again()
    return frames


KEY = ClusterKey(bytes(range(32)))


def network(how: str, node: int, ports: list[int]) -> Transport:
    kind, *more = how.split()
    config = configuration(node, ports, links=3 if "links" in more else 1)
    return open_transport(config, TransportConfig(kind, KEY if "key" in more else None), incarnation=1)


def settle(*transports: Transport) -> None:
    """Until every link is known to be up: before that, frames go over all of them."""
    end = time.monotonic() + 20
    while any(row["state"] != "up" for t in transports for row in t.status()["links"]):
        assert time.monotonic() < end
        for t in transports:
            assert t.receive() == []
            t.fire(boot_us())
            wait(t, 2)
