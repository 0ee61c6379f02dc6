"""The request ``waits``: who has waited longest in the cluster. It is a question, so it works in turns."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from itertools import islice
from typing import Any

from dlm.node.inspection import listing
from dlm.node.inspection.questions import BATCH, PAGE_BYTES
from dlm.node.inspection.selection import Selection
from dlm.node.inspection.turns import Question
from dlm.node.inspection.waiters import Waiter, began
from dlm.node.locks.lockspace_visibility import may_see
from dlm.node.node import LockNode
from dlm.node.requests import wait_reasons
from dlm.protocol import arguments
from dlm.table.messages import split_key
from dlm.types.status import Wait, Waits

MAX_WAITS = 1000  #: in one reply
LOOKS, ROWS = 1024, 64  #: requests that are looked at, and rows that are made, in one turn
DATING_US = 500_000  #: for other nodes to say when their waits began; after it the times are lower bounds


def waits(service: LockNode, session: int, rid: int, args: Mapping[str, Any]) -> None:
    """Reply with the longest waits in one lockspace, or in all that the client may see."""
    space = "" if args.get("space") is None else service.lockspaces.seen(session, args)
    user, fresh = service.sessions[session].account, bool(args.get("fresh"))
    question = Question("waits", user, session, rid, space, fresh, Selection.read(args))
    limit = min(arguments.number(args, "limit", 1, 100), MAX_WAITS)
    service.questions.add(question, _Search(service, question, limit).steps())


class _Search:
    """One request in progress."""

    def __init__(self, service: LockNode, question: Question, limit: int) -> None:
        self._service = service
        self._question = question
        self._limit = limit
        self._total = self._hidden = 0

    def steps(self) -> Iterator[int]:
        service, question = self._service, self._question
        yield from service.questions.catch_up(question)
        longest = yield from self._longest()
        rows = yield from self._rows(longest)
        withheld = wait_reasons.records(service, question.space or None)
        reply: Waits = {"waits": rows, "total": self._total, "hidden": self._hidden, "withheld": withheld}
        service.host.reply(question.session, question.rid, reply)

    def _longest(self) -> Generator[int, None, list[Waiter]]:
        replica, walk = self._service.replica, self._service.waiters.walk()
        end = replica.now + DATING_US
        longest: list[Waiter] = []
        while portion := list(islice(walk, LOOKS)):
            selected = self._selected(portion)
            self._total += len(selected)
            yield from self._date(selected, end)
            longest = sorted(longest + selected, key=began)[: self._limit]
            yield replica.now
        return longest

    def _selected(self, waiters: list[Waiter]) -> list[Waiter]:
        """Hidden waits are counted whatever the selection is: else their number would give away their names."""
        service, question, selection = self._service, self._question, self._question.selection
        client = service.sessions.get(question.session)
        found = []
        for lock, resource in waiters:
            space, name = split_key(resource.name)
            if question.space not in ("", space):
                continue
            if not may_see(service.table.spaces, client, space):
                self._hidden += 1
            elif selection.has_name(name) and selection.has_lock(lock.key[0], lock.pid):
                found.append((lock, resource))
        return found

    def _date(self, waiters: list[Waiter], end: int) -> Iterator[int]:
        """Ask about waits that began before this node knew of them. The table keeps the answers."""
        questions, replica = self._service.questions, self._service.replica
        keys = sorted({where.name for lock, where in waiters if not lock.dated and lock.key[0] in questions.others})
        for start in range(0, len(keys), BATCH):
            if replica.open and replica.now < end:
                yield from questions.rows(self._question, keys[start : start + BATCH], end)

    def _rows(self, waiters: list[Waiter]) -> Generator[int, None, list[Wait]]:
        rows: list[Wait] = []
        size, now = 0, self._service.replica.now
        for start in range(0, len(waiters), ROWS):
            portion = waiters[start : start + ROWS]
            found = list(self._service.waiters.rows(portion, now))
            self._total -= len(portion) - len(found)
            rows += found
            size += listing.size(found)
            if size > PAGE_BYTES:
                break
            yield self._service.replica.now
        return sorted(rows, key=lambda row: -row["waited_us"])  # a lock may have begun another wait meanwhile
