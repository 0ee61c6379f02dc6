"""Decides which question goes on next: the users take turns, and so do the other nodes that ask.

A question takes memory only once it has begun, and it begins when there is room in its *lane*. Each verb has two
lanes, because fresh questions may wait for a grace period, which must not delay the others.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field

from dlm.node.inspection.selection import EVERYTHING, Selection
from dlm.node.locks.cached_locks import Uses
from dlm.types.status import NameRow

AT_ONCE = 16  #: questions of one user that have begun in one lane
LISTS_AT_ONCE = 2  #: the same for ``ls`` and ``waits``, whose unfinished replies take megabytes
FULL_SHARES = 4  #: a lane has room for this many times the share of one user

_Lane = tuple[str, bool]


@dataclass(slots=True, eq=False)
class Question:
    """One request ``ls``, ``show`` or the like, or the QUESTION of another node."""

    verb: str
    user: int | str  #: an account, or the name of the node that asks
    session: int  #: for another node, its negated id
    rid: int = 0
    space: str = ""
    fresh: bool = False
    selection: Selection = EVERYTHING
    began: int = 0
    steps: Iterator[int] = field(init=False)
    due: int = 0  #: when it may go on
    ticket: int = 0  #: names its present step in messages, so late ones are dropped
    sent: int = 0  #: when its last QUESTION was made
    has_replied: bool = False  #: it only keeps the room for the next page of its list
    awaited: set[int] = field(default_factory=set)  #: nodes whose message is missing
    rows: dict[bytes, NameRow | None] = field(default_factory=dict)  #: of the present batch; ``None``: free
    heard: set[tuple[bytes, int]] = field(default_factory=set)  #: shared names, and a node that has answered
    uses: Uses = field(default_factory=dict)  #: from those answers

    def lane(self) -> _Lane:
        """Return the lane in which it waits for room."""
        return self.verb, self.fresh


class Turns:
    """The unfinished questions of one node."""

    def __init__(self) -> None:
        self.begun: dict[Question, None] = {}
        self._by_session: dict[int, dict[Question, None]] = {}
        self._queued: dict[_Lane, dict[int | str, OrderedDict[Question, None]]] = {}  # the next user comes first
        self._running: dict[_Lane, list[int | str]] = {}  # the user of each question that has begun
        self._last_turn: dict[int | str, int] = {}  # by user
        self._turn = 0

    def add(self, question: Question, now: int, is_first: bool = False) -> None:
        """Queue a question behind those of its user, or before them."""
        self._by_session.setdefault(question.session, {})[question] = None
        queue = self._queued.setdefault(question.lane(), {}).setdefault(question.user, OrderedDict())
        queue[question] = None
        queue.move_to_end(question, last=not is_first)
        self._admit(question.lane(), now)

    def remove(self, question: Question, now: int) -> None:
        """Forget a question, and give its room to the next one."""
        lane, user = question.lane(), question.user
        del self._by_session[question.session][question]
        if not self._by_session[question.session]:
            del self._by_session[question.session]
        if question in self.begun:
            del self.begun[question]
            self._running[lane].remove(user)
            self._admit(lane, now)
        else:
            del self._queued[lane][user][question]
            if not self._queued[lane][user]:
                del self._queued[lane][user]
        if not self.begun:
            self._last_turn.clear()

    def close(self, session: int, now: int) -> None:
        """Forget the questions of a session."""
        for question in reversed(list(self._by_session.get(session, ()))):
            self.remove(question, now)

    def _admit(self, lane: _Lane, now: int) -> None:
        """Begin one question if the lane has room. One is enough, because each call follows a single change."""
        queued, running = self._queued[lane], self._running.setdefault(lane, [])
        share = LISTS_AT_ONCE if lane[0] in ("ls", "waits") else AT_ONCE
        # An answer to another node is a single step, so a second one would only delay that node's other lane.
        user = next(
            (each for each in queued if running.count(each) < (1 if isinstance(each, str) else share)), None
        )
        if user is None or len(running) >= FULL_SHARES * share:
            return
        queue = queued.pop(user)
        question, _ = queue.popitem(last=False)
        if queue:
            queued[user] = queue
        running.append(user)
        question.due, self.begun[question] = now, None

    def take(self, now: int) -> Question | None:
        """Return a question that is due, of the user whose last turn is longest ago."""
        due = (each for each in self.begun if each.due <= now)
        question = min(due, key=lambda each: (self._last_turn.get(each.user, 0), each.due), default=None)
        if question is not None:
            self._last_turn[question.user] = self._turn = self._turn + 1
        return question

    def give_back(self, question: Question) -> None:
        """The question has not used the turn that it has just got, so its user has the next one, too."""
        del self._last_turn[question.user]
