"""Who holds a name and who waits for it: the same answer at every node.

This node's table has the shared names. For the rest it sends a QUESTION, and the nodes that know more send an
ANSWER (``dlm.node.inspection.master_answers``). Neither changes the table, so a private name stays private. They
have no serial number. A view change may drop them; then the question is asked again.

A fresh question begins with a QUESTION to nobody, in safe order. At its delivery this node has applied all that was
ordered before, and no member had gone on to another view when the client asked.

Each question is a generator. It yields the time at which it goes on, unless its messages or a view come before.
``Turns`` decides which one goes on next, and ``Pace`` when. Answers to other nodes take turns in the same way.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgpack

from dlm.node.inspection import listing
from dlm.node.inspection.master_answers import Answer, Answers
from dlm.node.inspection.selection import EVERYTHING, Selection
from dlm.node.locks.cached_locks import Uses
from dlm.node.lockspaces.access import LockspaceAccess
from dlm.protocol.arguments import BadArgument
from dlm.table import bodies
from dlm.table.copies.outbox import Mark
from dlm.table.copies.schedule import Schedule, Stage
from dlm.table.copies.table_copy import Replica, State
from dlm.table.messages import Kind, Message, deflated, encode
from dlm.table.names.directory import PRIVATE, Placement
from dlm.types.status import NameRow, ShortNameRow
from vsync.errors import Backpressure
from vsync.types.views import NO_RING, Member, View

PAGE_BYTES = 1 << 20  #: of one reply: half of what a frame to a client may have
PAGE_NAMES = 2048  #: looked at for one reply
BATCH = 128  #: names whose rows one node makes in one turn; fewer if they have several locks
OWN_BATCHES = 3  #: up to so many at the asking node, where that saves questions to others
SHORT_ROWS = 4  #: cost no more than one complete row
WIDE_BATCH = 2048  #: names in one QUESTION to several nodes
SMALL_ROW = 1024  #: bytes; larger rows are not fetched in wide batches, as most would not fit into the reply
PATIENCE_US = 5_000_000  #: for a node that answers nothing; then the reply has what this node knows
STALE_US = 4_000_000  #: a QUESTION that has waited so long is dropped, as its answer would come too late
ASKED_BYTES = 4 << 20  #: of one node's waiting QUESTIONs. Further ones are dropped
QUESTION_BYTES = 1200  #: the memory of a waiting question, without its keys
READING_US = 1_000_000  #: for a client to ask for its next page, before another list of its user begins
STEP_COST = 16  #: of a step of ``_SMALL`` beside its names and locks; any other step takes a whole turn
PAUSE_US, LONGEST_PAUSE_US = 500, 50_000  #: before the next look, for example at a name in handover
SLACK_US = 100_000  #: how wrong the difference between two clocks may be before it is corrected

_SMALL = frozenset({"show", "answer", "short answer"})

Row = NameRow | ShortNameRow


class Questions:
    """The questions of one node's clients, and the messages about them."""

    def __init__(self, replica: Replica, lockspaces: LockspaceAccess, answers: Answers) -> None:
        self._replica = replica
        self._host = replica.host
        self._lockspaces = lockspaces
        self._answers = answers
        self.turns = Turns()
        self.pace = Pace(replica.schedule)
        self.unsent: deque[tuple[bytes, bool, Mark]] = deque()  #: payload, in safe order?, what must precede it
        self._asked_bytes = Counter[int]()  #: of the QUESTIONs that wait here, by node
        self._last_answer: dict[int, int] = {}  #: when each node last answered any question of this one
        self._small_rows: set[int] = set()  #: sessions whose last page had room for all names
        self._ticket = 0
        self.others: set[int] = set()  #: members
        self._offsets: dict[int, int] = {}  #: this node's clock minus that of another node
        replica.schedule.add(Stage.LAST, self, "turns.begun", self.next_deadline, self.run)

    # -- requests

    def show(self, question: Question, key: bytes) -> None:
        """Reply with the row of one name."""
        self.add(question, self._show(question, key))

    def show_local(self, question: Question, key: bytes) -> None:
        """Reply at once with what this node knows of a name."""
        self._answers.look(key)
        self._reply(question, self._answers.local_row(key))

    def ls(self, question: Question, prefix: bytes, after: bytes, limit: int) -> None:
        """Reply with the first rows after ``after``. Only an empty reply says that there are no more.

        A further page precedes the user's new lists. Otherwise all lists would advance together, and none finish.
        """
        for each in self.turns.begun:
            if each.has_replied and each.session == question.session and each.due > self._replica.now:
                each.due = self._replica.now
                break
        self.add(question, self._ls(question, prefix, after, limit), is_first=not after.endswith(b"\0"))

    def close(self, session: int) -> None:
        """A client has gone."""
        self._small_rows.discard(session)
        self.turns.close(session, self._replica.now)

    # -- the steps of a question

    def _show(self, question: Question, key: bytes) -> Iterator[int]:
        yield from self.catch_up(question)
        rows = yield from self.rows(question, [key])
        self._reply(question, rows[0] if rows else None)

    def _ls(self, question: Question, prefix: bytes, after: bytes, limit: int) -> Iterator[int]:
        yield from self.catch_up(question)
        while True:
            keys = self._replica.table.keys.page(prefix, after, PAGE_NAMES)
            page = yield from self._page(question, question.selection.candidates(self._replica.table, keys), limit)
            if page or not limit or len(keys) < PAGE_NAMES:
                break
            after = keys[-1]
            yield self._replica.now + PAUSE_US
        self._reply(question, page)
        if BATCH < len(page) < limit:  # a slow client must not fill the node's buffers with pages of other lists
            question.has_replied = True
            yield self._replica.now + READING_US

    def _page(self, question: Question, keys: list[bytes], limit: int) -> Generator[int, None, list[Row]]:
        page: list[Row] = []
        size = start = 0
        expect_short = False
        expect_small = question.selection.pid or question.session in self._small_rows
        self._small_rows.discard(question.session)
        while start < len(keys) and len(page) < limit:
            if start:
                yield self._replica.now  # the token and other clients have their turn
            small = size <= len(page) * SMALL_ROW if start else expect_small
            wide = small and limit - len(page) > BATCH
            batch = self._batch(keys[start : start + (WIDE_BATCH if wide else BATCH)], expect_short)
            start += len(batch)
            rows = yield from self.rows(question, batch)
            expect_short = 2 * [*map(type, rows)].count(tuple) > len(batch)
            for row in rows:
                if isinstance(row, tuple):
                    size += listing.short_size(row)
                elif question.selection.has_row(self._replica.table, row):
                    size += listing.size(row)
                else:
                    continue
                if len(page) == limit or (page and size > PAGE_BYTES):
                    return page
                page.append(row)
        if len(page) == PAGE_NAMES:
            self._small_rows.add(question.session)
        return page

    def _batch(self, keys: list[bytes], expect_short: bool) -> list[bytes]:
        """Return the first keys, so many that no other node has to make more than ``BATCH`` rows.

        With ``expect_short``, each name without objects is assumed to get a short row.
        """
        peek, me, others = self._replica.table.peek, self._replica.me, self.others
        counts: dict[int, int] = {}
        unit = SHORT_ROWS if expect_short else 1
        for at, key in enumerate(keys):
            entry = peek(key)
            node = entry.owner if entry is not None and entry.owner in others else me
            cost = unit * len(entry.resource.locks) if entry and entry.resource and entry.resource.locks else 1
            count = counts[node] = counts.get(node, 0) + cost
            if count > unit * BATCH:
                batches = min(len(counts), OWN_BATCHES) if node == me and not expect_short else unit
                if count > batches * BATCH:
                    return keys[: at or 1]
        return keys

    def catch_up(self, question: Question) -> Iterator[int]:
        """For a fresh question: wait until the table has all that was granted before."""
        while question.fresh:
            yield from self._until_current(question)
            yield self._ask(question, {})
            if not question.awaited:
                yield from self._until_current(question)  # a view may have come before this turn
                return

    def _until_current(self, question: Question) -> Iterator[int]:
        """Wait for the whole table, and for the grace period: in it an absent node may still have valid locks."""
        replica = self._replica
        while not replica.open or replica.now < replica.lease.grace_until:
            if replica.state is State.NO_QUORUM:
                raise BadArgument("this node is not in a primary view, so it has no fresh data", code="no_quorum")
            yield self._pause(question)

    def rows(self, question: Question, keys: Sequence[bytes], end: int = 0) -> Generator[int, None, list[Row]]:
        """Return the rows of those names that have locks. Silent nodes are not waited for beyond ``end``.

        The time in this node's queue does not count, nor does the wait for an answer that comes. Without ``end``,
        a node that answers other questions is only busy, and is asked again.
        """
        replica, rows = self._replica, question.rows
        rows.clear()
        question.heard.clear()
        question.uses.clear()
        is_patient, end = not end, end or replica.now + PATIENCE_US
        while len(rows) < len(keys):
            if question.fresh:
                yield from self._until_current(question)
            missing = [key for key in keys if key not in rows]
            if not replica.open or replica.now >= end:
                rows.update((key, self._answers.local_row(key)) for key in missing)
                break
            known = len(rows) + len(question.heard)
            wanted: dict[int, list[bytes]] = {}
            for key in missing:
                for node in self._look(question, key):
                    wanted.setdefault(node, []).append(key)
            if wanted:
                yield min(end, self._ask(question, wanted))
                are_busy = is_patient and all(self._last_answer.get(n, 0) > question.sent for n in question.awaited)
                end += replica.now - (question.sent if are_busy or not question.awaited else question.due)
            if len(rows) + len(question.heard) == known:
                yield self._pause(question)
                end += replica.now - question.due
        return [row for key in keys if (row := rows[key]) is not None]

    def _look(self, question: Question, key: bytes) -> list[int]:
        """Note the row of a name if this node has all of it now. Return the nodes that have to be asked first."""
        if question.short and (entry := self._replica.table.peek(key)) and entry.placement is PRIVATE:
            if entry.owner in self.others:
                return [entry.owner]
            if row := self._answers.short_row(key, entry):
                question.rows[key] = row
                return []
        entry, resource = self._answers.look(key)
        if entry is None:
            question.rows[key] = None
            return []
        if entry.placement is Placement.HANDOVER:
            return []
        if resource is None:
            if entry.owner in self.others:
                return [entry.owner]
            nodes = set()
        elif self._answers.unsettled(resource, question.began):
            return []
        else:
            unsure = (one for one in resource.locks.values() if not one.dated or one.cached)
            nodes = {lock.key[0] for lock in unsure if (key, lock.key[0]) not in question.heard}
        nodes &= self.others
        if not nodes:
            wanted = resource is None or question.selection.has_any(resource)
            question.rows[key] = self._answers.row(key, entry, resource, question.uses) if wanted else None
        return sorted(nodes)

    def _pause(self, question: Question) -> int:
        now = self._replica.now
        return now + min(PAUSE_US + (now - question.began) // 4, LONGEST_PAUSE_US)

    def _reply(self, question: Question, result: Row | list[Row] | None) -> None:
        self._lockspaces.seen(question.session, {"space": question.space})  # it may be another user's by now
        if result is None:
            raise BadArgument("no locks on this name", code="unknown")
        self._host.reply(question.session, question.rid, result)

    # -- taking turns

    def add(self, question: Question, steps: Iterator[int], is_first: bool = False) -> None:
        """Queue the question of a client. Its ``steps`` reply, or raise ``BadArgument``."""
        now = self._replica.now
        question.began, question.steps = now, steps
        self.turns.add(question, now, is_first)
        if not self._replica.backlog.busy:  # which hands in many requests with the same time
            self.pace.measure(now)
            self.run(now)

    def run(self, now: int) -> None:
        """Go on with the questions that are due, as far as the pace allows. The token waits meanwhile."""
        while self.pace.allows(now) and (question := self.turns.take(now)):
            looked = self._answers.looked
            self._step(question)
            cost = STEP_COST + self._answers.looked - looked if question.verb in _SMALL else TURN
            self.pace.spend(now, 0 if question.has_replied and not question.due else cost)

    def _step(self, question: Question) -> None:
        """Go on until the question waits or ends."""
        question.ticket = self._ticket = self._ticket + 1
        try:
            question.due = next(question.steps, 0)
        except BadArgument as bad:
            question.due = 0
            more = {"rule": bad.rule} if bad.rule else {}
            self._host.refuse(question.session, question.rid, bad.code, str(bad), **more)
        if not question.due:
            self.turns.remove(question, self._replica.now)

    def next_deadline(self) -> int:
        """When ``run`` has something to do."""
        return max(min(each.due for each in self.turns.begun), self.pace.rest_until)

    def entered(self, view: View) -> None:
        """A regular view: ask again. The other nodes do the same, so their questions are dropped."""
        now = self._replica.now
        self.others = set(view.nodes) - {self._replica.me}
        self.unsent.clear()
        while self._asked_bytes:
            self.turns.close(-self._asked_bytes.popitem()[0], now)
        for question in self.turns.begun:
            question.due = min(question.due, now)

    # -- messages

    def _ask(self, question: Question, wanted: Mapping[int, list[bytes]]) -> int:
        """Send a QUESTION, and return until when to wait for the answers; without nodes, for its own delivery."""
        now = question.sent = self._replica.now
        question.awaited = set(wanted) or {self._replica.me}
        asked = question.ticket, question.fresh, now - question.began, tuple(wanted.items())
        body = bodies.Question(*asked, question.selection.pid, may_deflate=True, short=question.short)
        self.send(Kind.QUESTION, body, safe=not wanted)
        return now + PATIENCE_US

    def send(self, kind: Kind, body: tuple[Any, ...], safe: bool = False) -> None:
        """Send a message that does not change the table. A view may drop it."""
        self.unsent.append((encode(kind, NO_RING, 0, body), safe, self._replica.outbox.mark()))
        self.flush()

    def flush(self) -> None:
        """Submit what waits, behind this node's operations: a client sees its own release in a fresh answer."""
        self._replica.flush()
        while self.unsent:
            payload, safe, operations = self.unsent[0]
            if self._replica.open and not self._replica.outbox.has_sent(operations):
                return  # they leave with one of the next tokens
            try:
                self._host.submit(payload, safe=safe)
            except Backpressure:
                return  # the next token brings room
            self.unsent.popleft()

    def deliver(self, origin: Member, message: Message) -> None:
        """A QUESTION or an ANSWER."""
        now, me = self._replica.now, self._host.me
        if now != self.pace.began:  # all messages of one input have the same time
            self.pace.measure(now)
        if message.kind == Kind.ANSWER:
            node, incarnation, ticket, time, answers = bodies.read(bodies.Answer, message.body)
            if Member(node, incarnation) == me:
                self._last_answer[origin.node] = now
                self._answered(ticket, origin.node, time, answers)
        elif origin == me:
            self._answered(bodies.read(bodies.Question, message.body).ticket, me.node, now, ())
        else:
            self._queue_answer(origin, bodies.read(bodies.Question, message.body))
        self.run(now)

    def _queue_answer(self, origin: Member, asked: bodies.Question) -> None:
        """A QUESTION does not name its user. Single names have their own lane, so ``show`` overtakes lists."""
        keys = dict(asked.wanted).get(self._replica.me)
        if not keys or self._asked_bytes[origin.node] >= ASKED_BYTES:
            return
        packed, verb = msgpack.packb(keys), "answer" if len(keys) > 1 else "short answer"
        self._asked_bytes[origin.node] += QUESTION_BYTES + len(packed)
        question = Question(verb, f"node {origin.node}", -origin.node, began=self._replica.now)
        question.steps = self._answer(question, origin, asked._replace(wanted=()), packed)
        self.turns.add(question, question.began)

    def _answer(self, question: Question, origin: Member, asked: bodies.Question, keys: bytes) -> Iterator[int]:
        now = self._replica.now
        self._asked_bytes[origin.node] -= QUESTION_BYTES + len(keys)
        if now - question.began < STALE_US:
            found = self._answers.about(msgpack.unpackb(keys), question.began - asked.age, asked.pid, asked.short)
            answers = deflated(found) if asked.may_deflate else found
            self.send(Kind.ANSWER, bodies.Answer(*origin, asked.ticket, now, answers))
        else:
            self.turns.give_back(question)
        yield from ()

    def _answered(self, ticket: int, node: int, time: int, answers: Sequence[Answer]) -> None:
        question = next((each for each in self.turns.begun if each.ticket == ticket), None)
        if question is None or node not in question.awaited:
            return
        self.pace.spend(self._replica.now, 0)  # decoding has taken time, too
        offset = self._offset(node, time, question.sent)
        for key, row, times in answers:
            if isinstance(row, tuple):
                question.rows[key] = (*row[:3], row[3] + offset, *row[4:]) if offset else row
            elif times is None:
                question.rows[key] = row
                for lock in listing.locks_of(row) if row else ():
                    lock["since_us"] += offset
            else:
                question.heard.add((key, node))
                for lock in listing.locks_of(row) if row else ():
                    who = node, lock["session"], lock["h"]
                    question.uses[key, who] = lock["fence"], lock["since_us"] + offset
                if (resource := listing.look(self._replica.table, key)[1]) is not None:
                    resource.date((who, since + offset) for who, since in times)
        question.awaited.remove(node)
        if not question.awaited:
            question.due = min(question.due, self._replica.now)

    def _offset(self, node: int, time: int, sent: int) -> int:
        """Return what turns a time of that node into one of this node. Its clock showed ``time`` after ``sent``.

        The offset stays as long as it fits, so that a lock has the same time in every answer. If the answer
        was slow, the QUESTION has waited for its turn, so ``time`` is recent.
        """
        offset, now = self._offsets.get(node, 0), self._replica.now
        if not sent - SLACK_US <= time + offset <= now + SLACK_US:
            offset = self._offsets[node] = max((sent + now) // 2, now - SLACK_US) - time
        return offset


# -- pace ------------------------------------------------------------------------------------------------------
# Limits the share of a node's time that questions take.
#
# Counted work says nothing about a daemon with a tenth of a CPU, so this is measured. The node asks for another
# input immediately after it has worked on questions. The time of that input shows how long the work has taken,
# including the encoding of replies and any wait for the CPU. A rest follows, so questions take at most two thirds
# of the time, and a quarter of it while turns are slow.

TURN = 256  #: names and locks after which a turn begins no further step, as its time is known only afterwards
CREDIT_US = 30_000  #: of rest that may be owed, so that one page on an idle node is made without a pause
#: No turn needs this much CPU time. The daemon has used up its CPU quota, or is busy with locks.
SLOW_US = 40_000
SLOW_RESTS = 3  #: the rest after a slow turn, in multiples of its duration
LONGEST_REST_US = 500_000  #: a turn may have included a pause of the process, and other nodes wait for answers


class Pace:
    """Decides when a node may work on questions, for its own clients and for other nodes together."""

    def __init__(self, schedule: Schedule) -> None:
        self.began = 0  #: the time of the turn whose work has not been measured yet, or 0
        self.rest_until = 0
        self._spent = 0
        schedule.add(Stage.LAST, self, "began", lambda: self.began, self.measure)

    def allows(self, now: int) -> bool:
        """True if another step may begin."""
        return self._spent < TURN and now >= self.rest_until

    def spend(self, now: int, cost: int) -> None:
        """Count work of the turn that began at ``now``."""
        self.began = self.began or now
        self._spent += cost

    def measure(self, now: int) -> None:
        """Begin a new turn, and add the rest that the previous one requires."""
        if self.began:
            took = now - self.began
            rest = took // 2 if took < SLOW_US else SLOW_RESTS * took
            until = max(self.rest_until, self.began - CREDIT_US) + took + rest
            self.rest_until = min(until, now + LONGEST_REST_US)
            self.began = self._spent = 0


# -- turns -----------------------------------------------------------------------------------------------------
# Decides which question goes on next: the users take turns, and so do the other nodes that ask.
#
# A question takes memory only once it has begun, and it begins when there is room in its *lane*. Each verb has two
# lanes, because fresh questions may wait for a grace period, which must not delay the others.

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
    short: bool = False  #: rows may be short; never together with a selection by node or process
    began: int = 0
    steps: Iterator[int] = field(init=False)
    due: int = 0  #: when it may go on
    ticket: int = 0  #: names its present step in messages, so late ones are dropped
    sent: int = 0  #: when its last QUESTION was made
    has_replied: bool = False  #: it only keeps the room for the next page of its list
    awaited: set[int] = field(default_factory=set)  #: nodes whose message is missing
    rows: dict[bytes, Row | None] = field(default_factory=dict)  #: of the present batch; ``None``: free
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
