"""The ports of a managed node. They follow each other, so the node list needs only the first."""

from __future__ import annotations

from vsync.helpers.url import host_text
from vsync.types.node_list import parse_address

FIRST = 7410  #: of the ring; transport udp takes the next one, too
COUNT = 4


def client_address(address: str) -> str:
    """Return where the node with this address serves remote clients."""
    return _moved(address, 2)


def join_address(address: str) -> str:
    """Return the join port of the node with this address. New hosts come there, and other nodes for the keys."""
    return _moved(address, 3)


def _moved(address: str, ports: int) -> str:
    host, port = parse_address(address)
    return host_text(host, port + ports)
