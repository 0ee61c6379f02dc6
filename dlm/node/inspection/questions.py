"""Who holds a name and who waits for it: the same answer at every node.

This node's table has the shared names. For the rest it sends a QUESTION, and the nodes that know more send an
ANSWER (``dlm.node.inspection.master_answers``). Neither changes the table, so a private name stays private. They
have no serial number. A view change may drop them; then the question is asked again.

A fresh question begins with a QUESTION to nobody, in safe order. At its delivery this node has applied all that was
ordered before, and no member had gone on to another view when the client asked.

Each question is a generator. It yields the time at which it goes on, unless its messages or a view come before.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from dlm.arguments import BadArgument
from dlm.node.inspection import listing
from dlm.node.inspection.master_answers import Answer, Answers
from dlm.node.inspection.selection import EVERYTHING, Selection
from dlm.node.locks.cached_locks import Uses
from dlm.node.lockspaces.access import LockspaceAccess
from dlm.replication.replica import Replica, State
from dlm.replication.schedule import Stage
from dlm.table import bodies
from dlm.table.messages import Kind, Message, deflated, encode
from dlm.table.names.directory import Placement
from vsync.errors import Backpressure
from vsync.status.rows import NameRow
from vsync.types import NO_RING, Member, View

__all__ = ["PATIENCE_US", "Question", "Questions"]

PAGE_BYTES = 1 << 20  #: of one reply: half of what a frame to a client may have
PAGE_NAMES = 2048  #: looked at for one reply
BATCH = 128  #: names whose rows one node makes in one turn
OWN_BATCHES = 3  #: up to so many at the asking node, where that saves questions to others
WIDE_BATCH = 2048  #: names in one QUESTION to several nodes
SMALL_ROW = 1024  #: bytes; larger rows are not fetched in wide batches, as most would not fit into the reply
AT_ONCE = 8  #: questions of one session that are worked on; the others wait for their turn
PATIENCE_US = 5_000_000  #: for other nodes; then the reply has what this node knows
PAUSE_US, LONGEST_PAUSE_US = 500, 50_000  #: before the next look, for example at a name in handover
SLACK_US = 100_000  #: how wrong the difference between two clocks may be before it is corrected


@dataclass(slots=True, eq=False)
class Question:
    """One request ``ls``, ``show`` or the like."""

    session: int
    rid: int
    space: str
    fresh: bool
    selection: Selection = EVERYTHING
    began: int = 0
    steps: Iterator[int] = field(init=False)
    due: int = 0  #: when it goes on at the latest
    ticket: int = 0  #: names its present step in messages, so late ones are dropped
    sent: int = 0  #: when its last QUESTION was made
    awaited: set[int] = field(default_factory=set)  #: nodes whose message is missing
    rows: dict[bytes, NameRow | None] = field(default_factory=dict)  #: of the present batch; ``None``: free
    heard: set[tuple[bytes, int]] = field(default_factory=set)  #: shared names, and a node that has answered
    uses: Uses = field(default_factory=dict)  #: from those answers


class Questions:
    """The questions of one node's clients, and the messages about them."""

    def __init__(self, replica: Replica, lockspaces: LockspaceAccess, answers: Answers) -> None:
        self._replica = replica
        self._host = replica.host
        self._lockspaces = lockspaces
        self._answers = answers
        self.waiting: dict[int, Question] = {}  #: those that have begun, by ticket
        self.unsent: deque[tuple[bytes, bool]] = deque()  #: what a full send queue has refused; in safe order?
        self._queued: dict[int, deque[Question]] = {}  #: those that have not begun, by session
        self._small_rows: set[int] = set()  #: sessions whose last page had room for all names
        self._ticket = 0
        self.others: set[int] = set()  #: members
        self._offsets: dict[int, int] = {}  #: this node's clock minus that of another node
        replica.schedule.add(Stage.LAST, self, "waiting", self.next_deadline, self.run)

    # -- requests

    def show(self, question: Question, key: bytes) -> None:
        """Reply with the row of one name."""
        self.add(question, self._show(question, key))

    def show_local(self, question: Question, key: bytes) -> None:
        """Reply at once with what this node knows of a name."""
        self._answers.look(key)
        self._reply(question, self._answers.local_row(key))

    def ls(self, question: Question, prefix: bytes, after: bytes, limit: int) -> None:
        """Reply with the first rows after ``after``. Only an empty reply says that there are no more."""
        self.add(question, self._ls(question, prefix, after, limit))

    def close(self, session: int) -> None:
        """A client has gone."""
        self._queued.pop(session, None)
        self._small_rows.discard(session)
        self.waiting = {ticket: each for ticket, each in self.waiting.items() if each.session != session}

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

    def _page(self, question: Question, keys: list[bytes], limit: int) -> Generator[int, None, list[NameRow]]:
        page: list[NameRow] = []
        size = start = 0
        expect_small = question.selection.pid or question.session in self._small_rows
        self._small_rows.discard(question.session)
        while start < len(keys) and len(page) < limit:
            if start:
                yield self._replica.now  # the token and other clients have their turn
            small = size <= len(page) * SMALL_ROW if start else expect_small
            wide = small and limit - len(page) > BATCH
            batch = self._batch(keys[start : start + (WIDE_BATCH if wide else BATCH)])
            start += len(batch)
            rows = yield from self.rows(question, batch)
            for row in filter(question.selection.has_row, rows):
                size += listing.size(row)
                if len(page) == limit or (page and size > PAGE_BYTES):
                    return page
                page.append(row)
        if len(page) == PAGE_NAMES:
            self._small_rows.add(question.session)
        return page

    def _batch(self, keys: list[bytes]) -> list[bytes]:
        """Return the first keys, so many that no other node has to make more than ``BATCH`` rows."""
        table, counts = self._replica.table, Counter[int]()
        for at, key in enumerate(keys):
            entry = table.peek(key)
            node = entry.owner if entry is not None and entry.owner in self.others else self._replica.me
            counts[node] += 1
            batches = 1 if node in self.others else min(len(counts), OWN_BATCHES)
            if counts[node] > batches * BATCH:
                return keys[:at]
        return keys

    def catch_up(self, question: Question) -> Iterator[int]:
        """For a fresh question: wait until the table has all that was granted before."""
        while question.fresh:
            yield from self._until_current(question)
            yield self._ask(question, {})
            if not question.awaited:
                return

    def _until_current(self, question: Question) -> Iterator[int]:
        """Wait for the whole table, and for the grace period: in it an absent node may still have valid locks."""
        replica = self._replica
        while not replica.open or replica.now < replica.lease.grace_until:
            if replica.state is State.NO_QUORUM:
                raise BadArgument("this node is not in a primary view, so it has no fresh data", code="no_quorum")
            yield self._pause(question)

    def rows(self, question: Question, keys: Sequence[bytes], end: int = 0) -> Generator[int, None, list[NameRow]]:
        """Return the rows of those names that have locks. Other nodes are not waited for beyond ``end``."""
        replica, rows = self._replica, question.rows
        rows.clear()
        question.heard.clear()
        question.uses.clear()
        end = end or replica.now + PATIENCE_US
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
            if len(rows) + len(question.heard) == known:
                yield self._pause(question)
        return [row for key in keys if (row := rows[key]) is not None]

    def _look(self, question: Question, key: bytes) -> list[int]:
        """Note the row of a name if this node has all of it now. Return the nodes that have to be asked first."""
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

    def _reply(self, question: Question, result: NameRow | list[NameRow] | None) -> None:
        self._lockspaces.seen(question.session, {"space": question.space})  # it may be another user's by now
        if result is None:
            raise BadArgument("no locks on this name", code="unknown")
        self._host.reply(question.session, question.rid, result)

    # -- taking turns

    def add(self, question: Question, steps: Iterator[int]) -> None:
        """Begin a question. Its ``steps`` reply, or raise ``BadArgument``."""
        question.began, question.steps = self._replica.now, steps
        if sum(each.session == question.session for each in self.waiting.values()) < AT_ONCE:
            self._step(question)
        else:
            self._queued.setdefault(question.session, deque()).append(question)

    def _step(self, question: Question) -> None:
        """Go on until the question waits. If it ends, the next one of its session begins in the next turn."""
        self.waiting.pop(question.ticket, None)
        question.ticket = self._ticket = self._ticket + 1
        try:
            question.due = next(question.steps, 0)
        except BadArgument as bad:
            question.due = 0
            self._host.refuse(question.session, question.rid, bad.code, str(bad))
        if question.due:
            self.waiting[question.ticket] = question
        elif queued := self._queued.get(question.session):
            following = self.waiting[question.ticket] = queued.popleft()
            following.ticket, following.due = question.ticket, self._replica.now

    def run(self, now: int) -> None:
        """Go on with the question that is due first. Only one, as the token waits meanwhile."""
        question = min(self.waiting.values(), key=lambda each: each.due)
        if question.due <= now:
            self._step(question)

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        return min((each.due for each in self.waiting.values()), default=None)

    def entered(self, view: View) -> None:
        """A regular view: ask again."""
        self.others = set(view.nodes) - {self._replica.me}
        self.unsent.clear()
        for question in self.waiting.values():
            question.due = self._replica.now

    # -- messages

    def _ask(self, question: Question, wanted: Mapping[int, list[bytes]]) -> int:
        """Send a QUESTION, and return until when to wait for the answers; without nodes, for its own delivery."""
        now = question.sent = self._replica.now
        question.awaited = set(wanted) or {self._replica.me}
        age, pid = now - question.began, question.selection.pid
        body = bodies.Question(question.ticket, question.fresh, age, tuple(wanted.items()), pid, may_deflate=True)
        self.send(Kind.QUESTION, body, safe=not wanted)
        return now + PATIENCE_US

    def send(self, kind: Kind, body: tuple[Any, ...], safe: bool = False) -> None:
        """Send a message that does not change the table. A view may drop it."""
        self.unsent.append((encode(kind, NO_RING, 0, body), safe))
        self.flush()

    def flush(self) -> None:
        """Submit what waits, behind this node's operations: a client sees its own release in a fresh answer."""
        self._replica.flush()
        while self.unsent:
            payload, safe = self.unsent[0]
            try:
                self._host.submit(payload, safe=safe)
            except Backpressure:
                return  # the next token brings room
            self.unsent.popleft()

    def deliver(self, origin: Member, message: Message) -> None:
        """A QUESTION or an ANSWER."""
        now, me = self._replica.now, self._host.me
        if message.kind == Kind.ANSWER:
            node, incarnation, ticket, time, answers = bodies.read(bodies.Answer, message.body)
            if Member(node, incarnation) == me:
                self._answered(ticket, origin.node, time, answers)
            return
        ticket, _, age, wanted, pid, deflate = bodies.read(bodies.Question, message.body)
        if origin == me:
            self._answered(ticket, me.node, now, ())
        elif keys := dict(wanted).get(me.node):
            found = self._answers.about(keys, now - age, pid)
            self.send(Kind.ANSWER, bodies.Answer(*origin, ticket, now, deflated(found) if deflate else found))

    def _answered(self, ticket: int, node: int, time: int, answers: Sequence[Answer]) -> None:
        question = self.waiting.get(ticket)
        if question is None or node not in question.awaited:
            return
        offset = self._offset(node, time, question.sent)
        for key, row, times in answers:
            if times is None:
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
            self._step(question)

    def _offset(self, node: int, time: int, sent: int) -> int:
        """Return what turns a time of that node into one of this node. Its clock showed ``time`` after ``sent``.

        The offset stays as long as it fits, so that a lock has the same time in every answer.
        """
        offset, now = self._offsets.get(node, 0), self._replica.now
        if not sent - SLACK_US <= time + offset <= now + SLACK_US:
            offset = self._offsets[node] = (sent + now) // 2 - time
        return offset
