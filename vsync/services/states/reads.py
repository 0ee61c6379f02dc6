"""Finds out how far a linearizable read must see, with one round trip and without the ring or a disk.

A confirmed change is on one disk of each quorum, so the highest position that a quorum names covers all that was
confirmed before the question. No later view can have confirmed anything by then, because a member that has left
this view does not answer.

Other services use the same round trip only to learn that no later view had begun (``Host.confirm_view``).

Any quorum will do, so a node asks only the members whose answers came first last time. That halves the frames.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from vsync.store.store import REPAIR_US, Store
from vsync.types.views import View
from vsync.wire.store_frames import Answer, Question, StateFrame

ASK_ALL_US = 2_000  #: If those members have not answered by then, the others are asked too.
ASK_ALL_EVERY = 100  #: So many questions apart, all are asked from the start, because others may be quicker by now.

Action = Callable[[], None]
Check = Callable[[bool], None]  #: gets True when a quorum has answered, and False if the view ends first


class Reads:
    """The reads of one node in one view. Those that come during a round trip share the next one."""

    def __init__(self, view: View, me: int, store: Store, send: Callable[[tuple[int, ...], StateFrame], None]):
        self.due: int | None = None
        self._me, self._store, self._send = me, store, send
        self._others = tuple(node for node in view.nodes if node != me)
        self._quickest = self._others  # with this node, they were the last quorum
        self._number = 0
        self._answers: dict[int, int] = {}  # by member, this one first: what it has stored
        self._new: list[Action] = []
        self._asked: list[Action] = []
        self._new_checks: list[Check] = []
        self._asked_checks: list[Check] = []
        self.answered: deque[tuple[int, list[Action]]] = deque()  #: each with the position that it must see

    def add(self, action: Action, now: int) -> None:
        """``release`` will call it."""
        self._new.append(action)
        if self.due is None:
            self._ask(now)

    def confirm_view(self, done: Check, now: int) -> None:
        """Call ``done`` after the next round trip, whatever the disks have."""
        self._new_checks.append(done)
        if self.due is None:
            self._ask(now)

    def end(self) -> None:
        """This node leaves the view."""
        checks, self._asked_checks, self._new_checks = self._asked_checks + self._new_checks, [], []
        for done in checks:
            done(False)

    def release(self, confirmed: int) -> None:
        """Call the actions for which this position is enough."""
        while self.answered and self.answered[0][0] <= confirmed:
            for action in self.answered.popleft()[1]:
                action()

    def on_question(self, node: int, question: Question) -> None:
        """Answer another member."""
        self._send((node,), Answer(question.number, self._store.reported))

    def on_answer(self, node: int, answer: Answer, now: int) -> None:
        """Count an answer."""
        if answer.number == self._number and self.due is not None:
            self._answers[node] = answer.stored
            self._count(now)

    def fire(self, now: int) -> None:
        """Ask again, if ``due`` has passed."""
        if self.due is not None and now >= self.due:
            self.due = now + REPAIR_US
            self._send(tuple(node for node in self._others if node not in self._answers), Question(self._number))

    def _ask(self, now: int) -> None:
        self._asked, self._new, self._answers = self._new, [], {self._me: self._store.reported}
        self._asked_checks, self._new_checks = self._new_checks, []
        self._number += 1
        members = self._quickest if self._number % ASK_ALL_EVERY else self._others
        self.due = now + (ASK_ALL_US if len(members) < len(self._others) else REPAIR_US)
        self._send(members, Question(self._number))
        self._count(now)

    def _count(self, now: int) -> None:
        if not self._store.is_quorum(frozenset(self._answers)):
            return
        position = max(1, *self._answers.values())  # the view's first position stands for all earlier views
        actions, checks = self._asked, self._asked_checks
        self._asked, self._asked_checks, self.due, self._quickest = [], [], None, tuple(self._answers)[1:]
        if actions:
            self.answered.append((position, actions))
            if position > self._store.confirmed:
                self._store.listen()
                self._store.expect(position)
        if self._new or self._new_checks:
            self._ask(now)
        for done in checks:
            done(True)
