"""An event that takes several turns, and the inputs that wait behind it.

A view may grant a million waiting requests. All members must number these grants alike, before the next message. So
this work cannot be deferred name by name (``dlm.table.deferred_changes``). The lock service does it in portions,
and takes no other input meanwhile. The result is that of one long step, but the token goes round and the lease is
renewed. Rings form meanwhile, too: see ``forecast``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from dlm.table.copies.surviving_state import HeldMessage
from dlm.table.messages import Message
from dlm.table.turn_budget import ITEM_COST, UNLIMITED
from vsync.types.views import Member, RingId, View

PORTION = 256 * ITEM_COST  #: more than a background job gets, because clients wait for it
INPUT_COST = 8 * ITEM_COST

Call = Callable[[], object]
HeldBack = list[tuple[bool, Member, Message]]  #: (after the transitional view?, origin, message)


class Delivered(NamedTuple):
    """A message in a primary view, and its place in the ring."""

    origin: Member
    message: Message
    position: int


class Installed(NamedTuple):
    """A regular view, the one before it, and the messages that came while it was being installed."""

    old: View | None
    view: View
    held: HeldBack

    def follows(self, ring: RingId) -> bool:
        """True if the node comes straight from this ring."""
        return self.old is not None and self.old.id == ring

    def recovered(self, ring: RingId) -> tuple[list[HeldMessage], list[HeldMessage]]:
        """Return the operations for a table of this ring: those before the transitional view, and those after."""
        held = [each for each in self.held if each[2].serial] if self.follows(ring) else []
        prefix = [(origin, message) for after, origin, message in held if not after]
        return prefix, [(origin, message) for after, origin, message in held if after]


class Backlog:
    """The rest of the present event, then what the ring has brought since, then the inputs of clients."""

    def __init__(self) -> None:
        self.busy = False  #: something waits here; then all new inputs must wait, or they would overtake it
        self.portion = PORTION
        self.event: deque[Iterator[int] | Call] = deque()  #: until it is empty, the table may be half changed
        self.ordered: deque[tuple[Delivered | Installed, Call]] = deque()
        self.inputs: deque[Call] = deque()
        self._running = False
        self._left = 0

    def start(self, job: Iterator[int]) -> None:
        """Do a part of the present event, after its earlier parts. A short one is done at once.

        What a job starts is done before that job's next step.
        """
        if not self._running:
            self._left = self.portion
        before, self._running = self._running, True
        try:
            self._continue(job)
        finally:
            self._running = before

    def then(self, call: Call) -> None:
        """Make a call when the parts that were started so far are done. It may start more."""
        if self.event:
            self.event.append(call)
        else:
            call()

    def add_ordered(self, what: Delivered | Installed, call: Call) -> None:
        """Handle a message or a view, after the earlier ones."""
        if self.busy:
            self.ordered.append((what, call))
            self._keep_up()
        else:
            call()

    def add_input(self, call: Call) -> None:
        """Handle an input after all that waits."""
        if self.busy:
            self.inputs.append(call)
            self._keep_up()
        else:
            call()

    def _keep_up(self) -> None:
        """Each input pays for two, so the backlog also ends under load."""
        if not self.event:
            self.run(2 * INPUT_COST)

    def ring_left(self) -> None:
        """Drop the messages that are no operations. They end with their ring, as if they had come too late."""
        self.ordered = deque(
            (what, call) for what, call in self.ordered if isinstance(what, Installed) or what.message.serial
        )

    def run(self, left: int = UNLIMITED) -> None:
        """Continue until ``left`` is spent; by default to the end."""
        self._left, self._running = left, True
        try:
            while self._left > 0 and (part := self._take()) is not None:
                later, self.event = self.event, deque()
                if isinstance(part, Iterator):
                    self._continue(part)
                else:
                    part()
                    self._left -= INPUT_COST
                later.extendleft(reversed(self.event))
                self.event = later
        finally:
            self._running = False
        self.busy = bool(self.event or self.ordered or self.inputs)

    def _take(self) -> Iterator[int] | Call | None:
        if self.event:
            return self.event.popleft()
        if self.ordered:
            return self.ordered.popleft()[1]
        return self.inputs.popleft() if self.inputs else None

    def _continue(self, job: Iterator[int]) -> None:
        while self._left > 0 and not self.event:
            cost = next(job, None)
            if cost is None:
                return
            self._left -= cost
        self.event.append(job)
        self.busy = True
