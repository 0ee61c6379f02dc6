"""The one schedule of a node's lock service: what is due when, and whether the node is *quiet*.

A part registers each of its tasks once, in its constructor. The work of a turn, the next deadline and the decision
whether the node is quiet all follow from those entries.

The event loop asks for the deadline after every input, so a quiet node stores it. *Plain* inputs keep the stored
deadline: ordinary locks and unlocks, tokens and receipts. Every other input discards it. So if a plain input can
activate a task or make it due earlier, the part must call ``due_at`` or ``invalidate``. The simulator checks that
after every input (rule DEADLINE).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum, auto
from itertools import compress
from operator import attrgetter, call
from typing import Protocol

NEVER = 1 << 64  #: Later than any deadline.
#: The deadline of unfinished long work. Later tasks are not asked, because the table may be half changed.
NEXT_TURN = -NEVER
ALWAYS = "__class__"  #: An attribute that is true for every part.


class Stage(IntEnum):
    """The order of a turn. Within a stage, tasks run in the order of their registration."""

    EVENT = auto()  #: The rest of an event of the table, which nothing may overtake.
    BACKGROUND = auto()  #: Jobs that share the budget of the turn.
    LEASE = auto()  #: Its renewal comes before the decisions that need it.
    TRANSFER = auto()
    TIMEOUTS = auto()
    LOCKS = auto()  #: These tasks neither run nor have a deadline unless the node may reply.
    LAST = auto()


class _Node(Protocol):
    now: int
    may_reply: bool


@dataclass(frozen=True, slots=True)
class _Task:
    stage: Stage
    needs_replies: bool
    due: Callable[[], int | None] | None
    run: Callable[[int], bool | None] | None
    quiet: bool | Callable[[], bool]


class Schedule:
    """The tasks of one node."""

    def __init__(self, node: _Node) -> None:
        self._node = node
        # Parallel lists, so that finding the few active tasks calls no Python function.
        self._tasks: list[_Task] = []
        self._parts: list[object] = []
        self._conditions: list[Callable[[object], object]] = []
        #: If not 0, the node is quiet and nothing is due before this time. Only this class writes it.
        self.quiet_until = 0

    def add(
        self,
        stage: Stage,
        part: object,
        when: str,
        due: Callable[[], int | None] | None = None,
        run: Callable[[int], bool | None] | None = None,
        *,
        quiet: bool | Callable[[], bool] = False,
    ) -> None:
        """Register a task. It is active while the attribute ``when`` of ``part`` is true; the name may have dots.

        For an active task, ``due`` returns when it needs a turn, or an earlier time. ``run`` gets the time in every
        turn, even before that, and may end the turn by returning True. ``quiet`` lets the node be quiet.
        """
        index = bisect_right(self._tasks, stage, key=attrgetter("stage"))
        self._tasks.insert(index, _Task(stage, stage is Stage.LOCKS, due, run, quiet))
        self._parts.insert(index, part)
        self._conditions.insert(index, attrgetter(when))

    def forbid_quiet(self, part: object, when: str) -> None:
        """Register a state that has no deadline, but which the fast paths of a quiet node do not handle."""
        self.add(Stage.EVENT, part, when)

    def due_at(self, time: int) -> None:
        """A task that lets the node be quiet needs a turn at this time."""
        if time < self.quiet_until:
            self.quiet_until = time

    def invalidate(self) -> None:
        """Discard the stored deadline. The node is not quiet until the next ``refresh``."""
        self.quiet_until = 0

    def refresh(self) -> int | None:
        """Return the first deadline, and store it if the node is quiet."""
        first, is_quiet = self.compute()
        self.quiet_until = first if is_quiet else 0
        return None if first == NEVER else first

    def compute(self) -> tuple[int, bool]:
        """Ask the active tasks. Return the first deadline or ``NEVER``, and whether the node is quiet."""
        first = NEVER
        is_quiet = may_reply = self._node.may_reply
        for task in compress(self._tasks, map(call, self._conditions, self._parts)):
            if task.due and (may_reply or not task.needs_replies):
                time = task.due()
                if time is not None and time < first:
                    if time == NEXT_TURN:
                        return self._node.now, False
                    first = time
            if is_quiet and task.quiet is not True:
                is_quiet = task.quiet and task.quiet()
        return first, is_quiet

    def run(self, now: int) -> None:
        """Run one turn. It includes a task that an earlier task of this turn has activated."""
        for task in compress(self._tasks, map(call, self._conditions, self._parts)):
            if task.run and (self._node.may_reply or not task.needs_replies) and task.run(now):
                return
