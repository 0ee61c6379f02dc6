"""Requests that only look: names, history, reasons for waits, recordings, status."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Any

from dlm.node.inspection import listing
from dlm.node.inspection.questions import BATCH, PAGE_BYTES, Question
from dlm.node.inspection.selection import Selection
from dlm.node.inspection.waiters import Waiter, began
from dlm.node.locks.lockspace_visibility import history_begins, may_see
from dlm.node.locks.orphan_permissions import administers
from dlm.node.node import LockNode
from dlm.node.notices import findings, notices
from dlm.node.requests import wait_reasons, why
from dlm.node.requests import wait_reasons as waiting
from dlm.protocol import arguments
from dlm.table.messages import key_of, split_key
from dlm.table.names import past
from dlm.table.names.directory import Placement
from dlm.types.status import LockStatus, Wait, Waits

# -- longest waits ---------------------------------------------------------------------------------------------
# The request ``waits``: who has waited longest in the cluster. It is a question, so it works in turns.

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


# -- inspection requests ---------------------------------------------------------------------------------------

Args = Mapping[str, Any]
Verb = Callable[[LockNode, int, int, Args], None]

MAX_EVENTS = 1000  #: in one answer


def status(service: LockNode) -> LockStatus:
    """A snapshot for people and programs; msgpack-able."""
    table = service.table
    forms, overdue = table.placements, len(table.waits.overdue.locks)
    return {
        "state": service.replica.state.value,
        "notice": ". ".join(notices(service).values()),
        "findings": findings(service),
        "ring": str(table.ring),
        "applied": table.applied,
        "names": len(table.names),
        "private": forms[Placement.PRIVATE],
        "shared": forms[Placement.SHARED],
        "handover": forms[Placement.HANDOVER],
        "spaces": len(table.spaces.by_name),
        "handles": sum(len(session.handles) for session in service.sessions.values()) - service.cached.count_idle(),
        "keep_ms": service.replica.keep.setting // 1000,
        "kept": len(table.waits.kept) - len(table.waits.ticket_only) - overdue,
        "parked": len(table.waits.parked) - overdue,
        "cleaning": service.replica.backlog.busy or service.jobs.unfinished or bool(table.pending_up_to),
        "outbox": len(service.replica.outbox),
        "sent": service.replica.outbox.sent,
        "fast": service.private.fast,
        "ignored": table.ignored,
        "checksum": f"{table.history.rolling.value:08x}",
        "checked": service.replica.checker.checked,
        "diverged": service.replica.checker.found,
        "deadlock_searches": table.waits.searches,
        "deadlocks": table.waits.found,
        "grants": service.replies.grants,
        "refusals": dict(service.replies.refusals),
        **service.waiters.status(service.replica.now),
        "lost": service.losses.total,
        "broken": service.taken.breaks,
        "draining": service.drain.status(),
        "deferred": len(service.replies.deferred),
        "waiting": waiting.records(service),
        "fences": service.fencing.rows(),
        "generation": service.replica.lease.generation,
        "lease_left_ms": max(0, service.replica.lease.deadline - service.replica.now) // 1000,
        "grants_wait_ms": max(0, service.replica.lease.grace_until - service.replica.now) // 1000,
        "table_origin": service.table_origin,
    }


def _ls(service: LockNode, session: int, rid: int, args: Args, fresh: bool = False) -> None:
    space, limit = service.lockspaces.seen(session, args), arguments.number(args, "limit", 0, 1000)
    prefix, after = key_of(space, arguments.prefix(args)), key_of(space, arguments.prefix(args, "after"))
    question = Question("ls", service.sessions[session].account, session, rid, space, fresh, Selection.read(args))
    question.short = bool(args.get("short")) and not (question.selection.node or question.selection.pid)
    service.questions.ls(question, prefix, after, limit)


def _find(service: LockNode, session: int, rid: int, args: Args) -> None:
    _ls(service, session, rid, args, bool(args.get("fresh")))


def _show(service: LockNode, session: int, rid: int, args: Args, fresh: bool = False) -> None:
    space = service.lockspaces.seen(session, args)
    show = service.questions.show_local if args.get("local") and not fresh else service.questions.show
    question = Question("show", service.sessions[session].account, session, rid, space, fresh)
    show(question, key_of(space, arguments.name(args)))


def _summary(service: LockNode, session: int, rid: int, args: Args) -> None:
    key = key_of(service.lockspaces.seen(session, args), arguments.name(args))
    service.cached.make_way(key)
    service.host.reply(session, rid, listing.summary(service.table, key))


def _in_turn(search: Verb, service: LockNode, session: int, rid: int, args: Args) -> None:
    """Queue a request that searches the whole history as a question."""

    def steps() -> Iterator[int]:
        search(service, session, rid, args)
        yield from ()

    service.lockspaces.seen(session, args)
    service.questions.add(Question("history", service.sessions[session].account, session, rid), steps())


def _history(service: LockNode, session: int, rid: int, args: Args) -> None:
    space, table = service.lockspaces.seen(session, args), service.table
    key, first = key_of(space, arguments.name(args)), history_begins(table.spaces, service.sessions[session], space)
    service.cached.make_way(key)
    position = arguments.number(args, "position", 0, table.applied)
    limit = arguments.number(args, "limit", 1, 100)
    answer = past.recent(table, key, position, min(limit, MAX_EVENTS))
    answer["events"] = [event for event in answer["events"] if event["position"] >= first]
    service.host.reply(session, rid, answer)


def _held_at(service: LockNode, session: int, rid: int, args: Args) -> None:
    space = service.lockspaces.seen(session, args)
    key, position = key_of(space, arguments.name(args)), arguments.number(args, "position", 0)
    service.cached.make_way(key)
    try:
        answer = past.past(service.table, key, position)
    except ValueError as known:
        service.host.refuse(session, rid, "position", f"the holders at position {position} are unknown: {known}")
        return
    if position < history_begins(service.table.spaces, service.sessions[session], space):
        answer.update(state="free", owner=None, holders=[])
    service.host.reply(session, rid, answer)


def _why(service: LockNode, session: int, rid: int, args: Args) -> None:
    space = service.lockspaces.seen(session, args)
    question = Question("why", service.sessions[session].account, session, rid, space)
    service.questions.add(question, why.explain(service, question, key_of(space, arguments.name(args))))


def _waiting(service: LockNode, session: int, rid: int, args: Args) -> None:
    """What answers in a lockspace wait for, at this node."""
    service.host.reply(session, rid, waiting.records(service, service.lockspaces.seen(session, args)))


def _check_recorder(service: LockNode, session: int) -> None:
    """For administrators only: a recording has the names, programs and value blocks of all users."""
    if not administers(service.replica, service.sessions[session].who):
        raise arguments.BadArgument(service.sessions[session].who.operators_only("record"), code="permission")


def _record(service: LockNode, session: int, rid: int, args: Args) -> None:
    _check_recorder(service, session)
    if not service.replica.complete:
        service.host.refuse(session, rid, "joining", "this node has not received the lock table yet")
    elif service.recorders.full(session):
        service.host.refuse(session, rid, "busy", "another lock recording is in progress on this node")
    else:
        service.host.reply(session, rid, service.recorders.begin(session))


def _record_read(service: LockNode, session: int, rid: int, args: Args) -> None:
    """The next piece of the table, when it is there; an empty one at its end."""
    _check_recorder(service, session)
    if not service.recorders.piece(session, rid):
        service.host.refuse(session, rid, "unknown", "this session is not recording")


def _record_end(service: LockNode, session: int, rid: int, args: Args) -> None:
    _check_recorder(service, session)
    service.recorders.end(session, rid)


def _stats(service: LockNode, session: int, rid: int, args: Args) -> None:
    service.host.reply(session, rid, status(service))


VERBS: dict[str, Verb] = {
    "ls": _ls,
    "show": _show,
    "ls_fresh": partial(_ls, fresh=True),
    "show_fresh": partial(_show, fresh=True),
    "summary": _summary,
    "find": _find,
    "waits": waits,
    "history": partial(_in_turn, _history),
    "held_at": partial(_in_turn, _held_at),
    "why": _why,
    "waiting": _waiting,
    "record": _record,
    "record_read": _record_read,
    "record_end": _record_end,
    "stats": _stats,
}
