"""An event that takes several turns, and the inputs that wait behind it.

A view may grant a million waiting requests. All members must number these grants alike, before the next message. So
this work cannot be deferred name by name (``dlm.table.deferred``). The lock service does it in portions, and takes
no other input meanwhile. The result is that of one long step, but the token goes round and the lease is renewed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dlm.table.budget import ITEM_COST, UNLIMITED, run_for

__all__ = ["Backlog"]

PORTION = 1024 * ITEM_COST  #: more than a background job gets, because clients wait for it
INPUT_COST = 8 * ITEM_COST

Call = Callable[[], object]


class Backlog:
    """The rest of the present event, then the inputs that have come since, each in its order."""

    def __init__(self) -> None:
        self.busy = False  #: something waits here
        self.portion = PORTION
        self.event: deque[Iterator[int] | Call] = deque()  #: until it is empty, the table may be half changed
        self.inputs: deque[Call] = deque()
        self._at_once = False

    def start(self, job: Iterator[int]) -> None:
        """Do a part of the present event, after its earlier parts. A short one is done at once.

        A job that another job starts is done in one step.
        """
        if self._at_once:
            sum(job)
        elif self.event or not self._continue(job, self.portion)[1]:
            self.event.append(job)
            self.busy = True

    def then(self, call: Call) -> None:
        """Make a call when the parts that were started so far are done. It may start more."""
        if self.event and not self._at_once:
            self.event.append(call)
        else:
            call()

    @contextmanager
    def at_once(self) -> Iterator[None]:
        """Jobs that start in this block are done in one step."""
        before, self._at_once = self._at_once, True
        try:
            yield
        finally:
            self._at_once = before

    def add_input(self, call: Call) -> None:
        """Handle an input after all that waits. It pays for two inputs, so the backlog also ends under load."""
        self.inputs.append(call)
        if not self.event:
            self.run(2 * INPUT_COST)

    def run(self, left: int = UNLIMITED) -> None:
        """Continue until ``left`` is spent; by default to the end."""
        while left > 0 and (queue := self.event or self.inputs):
            first = queue[0]
            if isinstance(first, Iterator):
                left, done = self._continue(first, left)
                if done:
                    queue.popleft()
            else:
                queue.popleft()
                first()
                left -= INPUT_COST
        self.busy = bool(self.event or self.inputs)

    def _continue(self, job: Iterator[int], left: int) -> tuple[int, bool]:
        with self.at_once():
            return run_for(job, left)
