"""Messages that flow from every node to all while the cluster is disturbed. Each contains the time at which it was
sent.

Afterwards the bench checks that all arrived everywhere, in one order, and how long the slowest took.
"""

from __future__ import annotations

import contextlib
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from vsync.client import client
from vsync.client.events import Message
from vsync.client.group import Group
from vsync.errors import NotConnected
from vsync.helpers.clock import boot_us
from vsync.testing.local_cluster import LocalNode

INTERVAL_S = 0.02  #: between two messages of a node
DRAIN_S = 30.0
GROUP = "bench"
_BODY = struct.Struct("!IIQ")  # sender, number, submitted at


class Arrival(NamedTuple):
    """Message ``number`` of ``sender``, submitted at ``sent`` (boot-clock µs), was delivered at ``at``."""

    sender: int
    number: int
    sent: int
    at: int


class Flow:
    """What was sent and what arrived. Filled by other threads."""

    def __init__(self, nodes: Iterable[int]) -> None:
        self.sent = dict.fromkeys(nodes, 0)  #: messages, by sender
        self.arrivals: dict[int, list[Arrival]] = {node: [] for node in self.sent}  #: by receiver

    @property
    def complete(self) -> bool:
        """True if as many arrived everywhere as were sent."""
        return all(len(arrivals) == sum(self.sent.values()) for arrivals in self.arrivals.values())


def wrong(flow: Flow) -> int:
    """Return how many deliveries are missing, are out of their sender's order, or differ from those of another
    node.
    """
    count = 0
    orders = []
    for arrivals in flow.arrivals.values():
        for sender, sent in flow.sent.items():
            numbers = [a.number for a in arrivals if a.sender == sender]
            count += sum(a != b for a, b in zip(numbers, range(sent), strict=False)) + abs(sent - len(numbers))
        orders.append([(a.sender, a.number) for a in arrivals])
    return count + sum(a != b for order in orders[1:] for a, b in zip(orders[0], order, strict=False))


def longest_us(flow: Flow, since: int, until: int) -> int:
    """Return the longest time from submission to a delivery at ``since <= at < until``; 0 if there was none."""
    spent = (a.at - a.sent for arrivals in flow.arrivals.values() for a in arrivals if since <= a.at < until)
    return max(spent, default=0)


@contextlib.contextmanager
def sessions_flow(nodes: Sequence[LocalNode]) -> Iterator[Flow]:
    """Send messages through sessions with these daemons, all members of one group.

    The flow ends with the block, when all messages have arrived or ``DRAIN_S`` is over.
    """
    flow = Flow(node.id for node in nodes)
    over = threading.Event()
    with contextlib.ExitStack() as stack:
        groups = {}
        for node in nodes:
            groups[node.id] = stack.enter_context(client.connect(node.url, "bench")).join(GROUP)
        receivers = [_start(_receive, group, flow.arrivals[sender]) for sender, group in groups.items()]
        senders = [_start(_send, group, sender, flow, over) for sender, group in groups.items()]
        try:
            yield flow
        finally:
            over.set()
            for thread in senders:
                thread.join()
            waited = threading.Event()
            end = boot_us() + int(DRAIN_S * 1e6)
            while not flow.complete and boot_us() < end:
                waited.wait(INTERVAL_S)
            stack.close()
            for thread in receivers:
                thread.join()


def _start(body: Callable[..., None], *args: object) -> threading.Thread:
    thread = threading.Thread(target=body, args=args, daemon=True)
    thread.start()
    return thread


def _send(group: Group, node: int, flow: Flow, over: threading.Event) -> None:
    while not over.wait(INTERVAL_S):
        group.send(_BODY.pack(node, flow.sent[node], boot_us()))
        flow.sent[node] += 1


def _receive(group: Group, into: list[Arrival]) -> None:
    with contextlib.suppress(NotConnected):
        for event in group:
            if isinstance(event, Message):
                at = boot_us()
                sender, number, sent = _BODY.unpack(event.data)
                into.append(Arrival(sender, number, sent, at))
