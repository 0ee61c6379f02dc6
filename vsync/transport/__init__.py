"""Frames between nodes over a network.

A transport may lose, duplicate and reorder frames; the ring repairs that. It must never block, it must limit what
it keeps, and it must have something to poll that shows when frames have come.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import zmq

    from vsync.types.views import Peer, Timing

__all__ = ["MAX_FRAME", "Hosted", "Transport", "new_counters"]

MAX_FRAME = 4 << 20  #: bytes; no node sends a larger frame, so a connection that brings one is closed


class Transport(Protocol):
    """The network of one node. One thread at a time uses it, and no method blocks.

    Times are µs of the boot-time clock.
    """

    @property
    def counters(self) -> Mapping[str, int]:
        """frames_sent, frames_received, frames_dropped, bytes_sent, bytes_received, and whatever else this
        transport counts.
        """
        ...

    @property
    def pollables(self) -> Sequence[zmq.Socket[bytes] | int]:
        """ZeroMQ sockets or file descriptors that become readable when ``receive`` has something to do."""
        ...

    @property
    def packet_bytes(self) -> int:
        """The largest payload of a packet that the network carries in one piece."""
        ...

    def send(self, to: Sequence[int], frame: bytes) -> None:
        """Send ``frame`` to these nodes, or drop it: the queue may be full, the node unknown or absent."""
        ...

    def update_peers(self, peers: Sequence[Peer]) -> None:
        """Talk to these nodes from now on, this one included: open links to new ones, and close the others.

        This node's own links may change, too. Frames that other nodes send are still received.
        """
        ...

    def send_once(self, node: int, address: str, frame: bytes) -> None:
        """Send ``frame``, once, to a node that is not among the peers, or drop it."""
        ...

    def receive(self) -> list[bytes]:
        """Return the oldest frames that have come, a limited number; empty if there are none."""
        ...

    def take_gone(self) -> list[tuple[int, str]]:
        """Return the nodes whose process seems to be dead, each with the evidence. Each is returned once."""
        ...

    def next_deadline(self) -> int | None:
        """Return when ``fire`` should be called, or ``None``."""
        ...

    def fire(self, now: int) -> None:
        """Time has passed. It may be called when nothing is due, too."""
        ...

    def status(self) -> dict[str, Any]:
        """Return the name of the transport and the state of its links. It fits into msgpack."""
        ...

    def close(self) -> None:
        """Close everything that is open. Idempotent."""
        ...


class Hosted:
    """Base of a transport through another cluster system, which has a quorum and timers of its own."""

    vetoed = True  #: that system has no quorum, or cannot be asked; the node reads this in every turn
    timing: Callable[[], Timing]  #: returns the ring's timers in force; the node sets it


def new_counters(*more: str) -> dict[str, int]:
    """Return the counters that every transport has, and ``more``, all at zero."""
    names = ("frames_sent", "frames_received", "frames_dropped", "bytes_sent", "bytes_received")
    return dict.fromkeys((*names, *more), 0)
