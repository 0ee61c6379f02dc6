"""A member's own calls, until their place in the order is confirmed.

Calls that come while batches are under way go together in the next one. A batch counts only in the epoch that it
names. So those that are unanswered when another epoch begins have not counted, and are sent again.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from vsync.replication.copy import Failed
from vsync.replication.messages import NO_EPOCH, WRITES, Epoch, encode

__all__ = ["MAX_WRITE", "Call", "Outbox"]

MAX_WRITE = 1_000_000  #: bytes; with the head of its batch it fits into a message
BATCH_BYTES = 32_000
BATCH_CALLS = 1000
UNDER_WAY = 4  #: batches


class Call:
    """A write, or without ``data`` a look at the state. ``done`` is called once, with a result or an error."""

    __slots__ = ("data", "done", "given_up")

    def __init__(self, data: bytes | None, done: Callable[[Any, Exception | None], None]) -> None:
        self.data = data
        self.done = done
        self.given_up = False  #: nobody waits for it, so it need not be sent


class Outbox:
    """Any thread may append to ``waiting``. All else is for the member."""

    def __init__(self, name: bytes) -> None:
        self.waiting: deque[Call] = deque()
        self._name = name
        self._batches: dict[int, list[Call]] = {}  #: under way, by number, the oldest first
        self._number = 0
        self._epoch = NO_EPOCH  #: in which those were sent

    def due(self, epoch: Epoch) -> Iterator[bytes]:
        """Return the messages that are to be sent in this epoch now."""
        if epoch != self._epoch:
            self._epoch = epoch
            yield from map(self._encode, self._batches)
        while self.waiting and len(self._batches) < UNDER_WAY:
            if calls := self._take():
                self._number += 1
                self._batches[self._number] = calls
                yield self._encode(self._number)

    def applied(self, number: int, results: Iterable[Any]) -> None:
        """A batch has counted. So have earlier ones; those that are left have no writes."""
        while self._batches and (first := next(iter(self._batches))) <= number:
            remaining = iter(results if first == number else ())
            for call in self._batches.pop(first):
                result = None if call.data is None else next(remaining)
                if type(result) is Failed:
                    call.done(None, result.error)
                else:
                    call.done(result, None)

    def fail(self, error: Callable[[], Exception]) -> bool:
        """End all calls with an error. Return whether anybody has waited for one."""
        calls = [call for batch in self._batches.values() for call in batch]
        self._batches.clear()
        for call in calls:
            call.done(None, error())
        return self.fail_waiting(error) or not all(call.given_up for call in calls)

    def fail_waiting(self, error: Callable[[], Exception]) -> bool:
        """As ``fail``, for those that were never sent. Any thread may call it."""
        awaited = False
        with contextlib.suppress(IndexError):
            for _ in range(len(self.waiting)):
                call = self.waiting.popleft()
                awaited = awaited or not call.given_up
                call.done(None, error())
        return awaited

    def has_writes(self) -> bool:
        """True if somebody waits for a write. Any thread may call it."""
        batches = (self.waiting.copy(), *self._batches.copy().values())
        return any(call.data is not None and not call.given_up for batch in batches for call in batch)

    def drop_given_up(self) -> None:
        """Calls that time out must not pile up while none can be sent."""
        while self.waiting and self.waiting[0].given_up:
            self.waiting.popleft()

    def _take(self) -> list[Call]:
        calls: list[Call] = []
        waiting, size = self.waiting, 0
        while waiting and len(calls) < BATCH_CALLS:
            size += len(waiting[0].data or b"")
            if calls and size > BATCH_BYTES:
                break
            if not (call := waiting.popleft()).given_up:
                calls.append(call)
        return calls

    def _encode(self, number: int) -> bytes:
        writes = [call.data for call in self._batches[number] if call.data is not None]
        return encode(WRITES, self._epoch, self._name, number, next(iter(self._batches)) - 1, writes)
