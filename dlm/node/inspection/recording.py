"""Recorders of a node: sessions that are sent all that is applied to the lock table.

::

    Replica ──▶ Recorders ──▶ pushes ──▶ dlm record FILE ──▶ read() ──▶ Replay
                   │
                   a snapshot of the table at the position where it begins

The snapshot is written down a few names at a time while the table goes on (``dlm.table.snapshot.StateCopy``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from dlm.node.locks.handles import Sessions
from dlm.table import constants
from dlm.table.copies.recording import message_row, word_row
from dlm.table.copies.surviving_state import HeldMessage, all_publish, all_upgraded, summaries_of
from dlm.table.copies.table_copy import Replica
from dlm.table.messages import Message
from dlm.table.snapshot import StateCopy
from dlm.table.table import Table
from dlm.table.turn_budget import ITEM_COST, BackgroundJobs
from vsync.types.views import Member, View

PIECE = 256 * 1024  #: bytes of snapshot in one answer
MOST = 4  #: recorders at a time


class Tape:
    """The table at the position where a recording begins, on its way to its session, name by name."""

    def __init__(self, table: Table) -> None:
        self.asked = 0  #: number of the request that waits for the next piece
        self.copy = StateCopy(table)
        self.objects = self.copy.pieces()
        self.ready = [next(self.objects)]  # the head is of this position
        self.size = 0  #: of what is ready, without the head
        self.whole = False  #: there is no more


@dataclass(slots=True)
class _End:
    """Where a table went no further. Its recorder may ask for the end before it has heard of that."""

    position: int
    digest: str = ""  #: once it is computed
    asked: list[int] = field(default_factory=list)


class Recorders:
    """The recorders of one node: sessions that are told of all that is applied to the table.

    ``chores`` is what has to be done for them: copies of the table, a few names at a time.
    """

    def __init__(self, replica: Replica, sessions: Sessions) -> None:
        self.chores = BackgroundJobs()
        self._replica = replica
        self._sessions = sessions
        self.open: dict[int, Tape] = {}  #: by session
        self._ends: dict[int, _End] = {}  #: by session
        replica.schedule.forbid_quiet(self, "open")

    def begin(self, session: int) -> dict[str, Any]:
        """Record for this session from now on. Returns the head; the table is read with ``piece``."""
        host, table = self._replica.host, self._replica.table
        self._ends.pop(session, None)
        tape = self.open[session] = Tape(table)
        self.chores.add(self._copy(session, tape))
        return {
            "node": host.me.node,
            "cluster": host.config.cluster,
            "position": table.applied,
            "every": constants.MARK_EVERY,
            "now": table.now,
            "publishes": table.context.publishes,
        }

    def full(self, session: int) -> bool:
        """True if this node has as many recorders as it may."""
        return len(self.open) >= MOST or session in self.open

    def piece(self, session: int, rid: int) -> bool:
        """Answer a request with some of the table, when it is there, and with nothing at its end. ``False`` if the
        session records nothing.
        """
        tape = self.open.get(session)
        if tape is None:
            return False
        tape.asked = rid
        self._answer(session, tape)
        return True

    def _copy(self, session: int, tape: Tape) -> Iterator[int]:
        """A job: write the copy down, a name at a time, unless the session goes meanwhile."""
        if self.open.get(session) is not tape:
            return
        for each in tape.objects:
            tape.ready.append(each)
            tape.size += len(each)
            self._answer(session, tape)
            yield ITEM_COST
            if self.open.get(session) is not tape:
                return
        tape.whole = True
        self._answer(session, tape)

    def _answer(self, session: int, tape: Tape) -> None:
        if tape.asked and (tape.whole or tape.size >= PIECE):
            self._replica.host.reply(session, tape.asked, b"".join(tape.ready))
            tape.asked, tape.ready, tape.size = 0, [], 0

    def close(self, session: int) -> None:
        """The session has gone, or has enough."""
        self._ends.pop(session, None)
        tape = self.open.pop(session, None)
        if tape is None:
            return
        tape.copy.drop()
        if tape.asked:
            self._replica.host.refuse(session, tape.asked, "unknown", "this session is no longer recording")

    def end(self, session: int, rid: int) -> None:
        """The session has enough; it is answered with the position and the digest of the table there."""
        if ended := self._ends.get(session):
            ended.asked.append(rid)
            self._tell_end(session, ended)
            return
        self.close(session)
        position = self._replica.table.applied

        def answer(digest: str) -> None:
            self._replica.host.reply(session, rid, {"position": position, "digest": digest})

        self.chores.add(self._digest(session, answer))

    def _digest(self, session: int, tell: Callable[[str], None]) -> Iterator[int]:
        """A job: the digest of the table as it is now, unless the session goes meanwhile."""
        copy = StateCopy(self._replica.table)
        objects = copy.pieces()
        next(objects)  # the head is of this position

        def job() -> Iterator[int]:
            for _ in objects:
                yield ITEM_COST
                if session not in self._sessions:
                    copy.drop()
                    return
            tell(copy.digest)

        return job()

    # -- what the service tells

    def message(self, origin: Member, message: Message) -> None:
        """It is about to be applied."""
        self._push("message", self._replica.now, *message_row(origin, message))

    def view(
        self, view: View, going_on: Iterable[int], prefix: Iterable[HeldMessage], rest: Iterable[HeldMessage]
    ) -> None:
        """A primary view that the table is about to be carried into."""
        if not self.open:
            return
        rules = True, all_upgraded(view), all_publish(view)  # True: today's rules for fencing tokens
        lives = [
            (node, tuple(summary.admitted), summary.split, *rules)
            for node, (_, summary) in summaries_of(view).items()
        ]
        members = [tuple(member) for member in view.members]
        before, behind = ([message_row(*held) for held in each] for each in (prefix, rest))
        row = tuple(view.id), members, sorted(going_on), lives, before, behind
        self._push("view", self._replica.now, *row, *word_row(view))

    def mark(self, table: Table) -> None:
        """A mark has been taken."""
        if table.applied in table.marks:
            self._push("mark", table.applied, table.marks[table.applied])

    def over(self, reason: str) -> None:
        """This table goes no further."""
        position = self._replica.table.applied
        for session in list(self.open):
            self.close(session)
            end = self._ends[session] = _End(position)
            self.chores.add(self._digest(session, partial(self._ended, session, end, reason)))

    def _ended(self, session: int, end: _End, reason: str, digest: str) -> None:
        end.digest = digest
        self._replica.host.push(session, "dlm", "record", ("end", end.position, digest, reason))
        self._tell_end(session, end)

    def _tell_end(self, session: int, end: _End) -> None:
        while end.digest and end.asked:
            self._replica.host.reply(session, end.asked.pop(), {"position": end.position, "digest": end.digest})

    def _push(self, *row: Any) -> None:
        for session in self.open:
            self._replica.host.push(session, "dlm", "record", row)
