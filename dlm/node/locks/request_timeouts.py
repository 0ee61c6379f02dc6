"""When requests give up waiting: the time-outs of one node's clients.

Only the node of a session looks at a clock. When a time has come the node asks for a cancel, in its place in the
order, so that all members agree whether the grant or the time-out came first.
"""

from __future__ import annotations

import heapq
import itertools

from dlm.node.locks.handles import Handle, Request

SLACK = 64  #: entries of answered requests that are not worth a clean-up
LOOKED_AT = 4  #: older entries with each new one, while there is a clean-up
MET = 64  #: entries of answered requests that are dropped at once

Entry = tuple[int, int, Handle, Request]


class Timeouts:
    """Requests with a time-out, soonest first. Those answered meanwhile stay until they are met, or are many.

    No call takes longer because there are many: a clean-up goes on with each ``add``, a few entries at a time.
    """

    def __init__(self) -> None:
        self._heap: list[Entry] = []
        self._older: list[Entry] = []  #: another heap, of those that the clean-up has still to look at
        self._order = itertools.count()
        self._clean_at = SLACK
        self._waiting = 0  #: those that the clean-up has found so far
        self.watching = False  #: if false, there is no entry

    def __len__(self) -> int:
        return len(self._heap) + len(self._older)

    def add(self, handle: Handle) -> None:
        """Watch the request of ``handle``, if it is still on its way and has a time-out."""
        request = handle.request
        if request is None or not request.deadline:
            return
        heap = self._heap
        if heap and not self._older and heap[0][2].request is not heap[0][3]:
            # The first request has its reply, as is usual.
            heapq.heapreplace(heap, (request.deadline, next(self._order), handle, request))
        else:
            self.add_at(request.deadline, handle, request)

    def add_at(self, deadline: int, handle: Handle, request: Request) -> None:
        """Let a handle be due at ``deadline``, if it is still pending then."""
        self.watching = True
        heapq.heappush(self._heap, (deadline, next(self._order), handle, request))
        if self._older:
            self._clean()
        elif len(self._heap) > self._clean_at:
            self._heap, self._older, self._waiting = [], self._heap, 0

    def _clean(self) -> None:
        for _ in range(min(LOOKED_AT, len(self._older))):
            entry = self._older.pop()  # the last one: what is left is still a heap
            if self.is_pending(entry):
                self._waiting += 1
                heapq.heappush(self._heap, entry)
        if not self._older:
            self._clean_at = 2 * self._waiting + SLACK  # so that each clean-up was paid for by as many ``add``

    def next_deadline(self) -> int | None:
        """When the next request gives up, or earlier: then nothing is due yet."""
        for _ in range(MET):
            heap = self._first()
            if heap is None:
                self.watching = False
                return None
            if self.is_pending(heap[0]):
                return heap[0][0]
            heapq.heappop(heap)
        heap = self._first()
        return heap[0][0] if heap is not None else None

    def _first(self) -> list[Entry] | None:
        """The heap with the next entry on it."""
        if self._heap and self._older:
            return self._heap if self._heap[0] < self._older[0] else self._older
        return self._heap or self._older or None

    def due(self, now: int, most: int) -> list[Entry]:
        """Remove and return the pending entries that are due, in order. This stops after ``most`` locks."""
        found: list[Entry] = []
        while most > 0:
            heap = self._first()
            if heap is None or heap[0][0] > now:
                break
            entry = heapq.heappop(heap)
            if self.is_pending(entry):
                found.append(entry)
                most -= len(entry[2].keys)
            else:
                most -= 1
        return found

    def is_pending(self, entry: Entry) -> bool:
        """True if the request has no reply yet."""
        return entry[2].request is entry[3] and not entry[2].ending
