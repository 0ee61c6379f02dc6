"""Transports that a test connects and turns by hand."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator

import zmq

from vsync.helpers.clock import boot_us
from vsync.transport import Transport
from vsync.types.views import ClusterConfig, Peer


def configuration(node: int, *addresses: tuple[int, ...]) -> ClusterConfig:
    """Node n has the loopback ports ``addresses[n - 1]``."""
    peers = tuple(
        Peer(n, f"n{n}", tuple(f"127.0.0.1:{port}" for port in ports)) for n, ports in enumerate(addresses, 1)
    )
    return ClusterConfig("test", node, peers)


def turn(*transports: Transport, milliseconds: int = 5) -> list[list[bytes]]:
    """What the loop does: wait, receive, fire."""
    poller = zmq.Poller()
    for transport in transports:
        for door in transport.pollables:
            poller.register(door, zmq.POLLIN)
    poller.poll(milliseconds)
    frames = [transport.receive() for transport in transports]
    for transport in transports:
        transport.fire(boot_us())
    return frames


def until(condition: Callable[[], object], *transports: Transport) -> None:
    end = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < end
        turn(*transports)


def connected(transport: Transport, links: int = 1) -> bool:
    return sum(row["state"] == "up" for row in transport.status()["links"]) >= links


@contextlib.contextmanager
def closing(*transports: Transport) -> Iterator[None]:
    try:
        yield
    finally:
        for transport in transports:
            transport.close()
