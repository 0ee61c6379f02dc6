"""Sends the requests for many kept locks in batches.

Thousands of simultaneous requests would delay the node's other clients, and each reply would wake the keeper.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, TypeVar

from dlm.client.session.core.base_session import BaseSession, Changes
from vsync.ipc.reply import Reply

T = TypeVar("T")
BATCH = 512  #: requests of one kind that a client has in flight


class Batches(Generic[T]):
    """A queue of locks that wait for a request. Only the keeper adds and takes them; any thread reports replies."""

    def __init__(self, wake: Callable[[], None], changed: Changes) -> None:
        self.size = BATCH  #: The simulator draws other values.
        self.queue: OrderedDict[T, None] = OrderedDict()
        self.in_flight: set[T] = set()
        self._unsent: dict[BaseSession, list[tuple[Mapping[str, Any], Reply]]] = {}
        self._wake = wake
        self._changed = changed

    @property
    def idle(self) -> bool:
        """True if nothing is queued or in flight."""
        return not (self.queue or self.in_flight)

    def add(self, item: T) -> None:
        """Queue an item, unless it is queued already."""
        self.queue[item] = None

    def next_batch(self) -> Iterator[T]:
        """Take items from the queue while there is room."""
        for _ in range(len(self.queue) if len(self.in_flight) <= self.size // 2 else 0):
            if len(self.in_flight) >= self.size:
                return
            yield self.queue.popitem(last=False)[0]

    def request(self, item: T, session: BaseSession, args: Mapping[str, Any], reply: Reply) -> None:
        """Add the request for an item to the current batch."""
        self.in_flight.add(item)
        self._unsent.setdefault(session.root, []).append((args, reply))

    def send(self, verb: str) -> None:
        """Send the current batch."""
        while self._unsent:
            session, requests = self._unsent.popitem()
            session.request_all(verb, requests)

    def answered(self, item: T) -> None:
        """Wake the keeper if it can send the next batch, or if this was the last reply."""
        self.in_flight.discard(item)
        if len(self.in_flight) <= (self.size // 2 if self.queue else 0):
            self._wake()
        if self.idle:
            self._changed.notify_only()
