"""Requests that only look: names, history, reasons for waits, recordings, status."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from dlm.node.inspection import listing
from dlm.node.inspection.selection import Selection
from dlm.node.inspection.turns import Question
from dlm.node.locks.lockspace_visibility import history_begins
from dlm.node.locks.orphan_permissions import administers
from dlm.node.node import LockNode
from dlm.node.notices import findings, notices
from dlm.node.requests import wait_reasons as waiting
from dlm.node.requests import why
from dlm.node.requests.longest_waits import waits
from dlm.protocol import arguments
from dlm.table.messages import key_of
from dlm.table.names import past
from dlm.table.names.directory import Placement
from dlm.types.status import LockStatus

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
