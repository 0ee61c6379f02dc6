"""Requests about locks in trouble: breaking one, and draining the node."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from dlm.node.locks.orphan_permissions import administers
from dlm.node.node import LockNode
from dlm.node.operators.breaks import caller_text
from dlm.protocol import arguments
from dlm.table.messages import key_of

Args = Mapping[str, Any]


def _break(service: LockNode, session: int, rid: int, args: Args) -> None:
    operator = administers(service.replica, service.sessions[session].who)
    space = arguments.space(args) if operator else service.lockspaces.seen(session, args)
    node, holder, h, fence = (arguments.number(args, key, 0) for key in ("node", "session", "h", "fence"))
    service.breaks.ask(session, rid, key_of(space, arguments.name(args)), (node, holder, h), fence)


def _confirm_break(service: LockNode, session: int, rid: int, args: Args) -> None:
    service.taken.confirmed(session, arguments.number(args, "h", -(1 << 63)))
    service.host.reply(session, rid, {})


def _reads_marks(service: LockNode, session: int, rid: int, args: Args) -> None:
    caller = service.sessions[session]
    caller.reads_marks, caller.reads_in_order = True, args.get("in_order") is True
    service.host.reply(session, rid, {})


def _drain(service: LockNode, session: int, rid: int, args: Args) -> None:
    who, on = service.sessions[session].who, args.get("on")
    if not administers(service.replica, who):
        raise arguments.BadArgument(who.operators_only("drain a node"), code="permission")
    if isinstance(on, bool):
        service.drain.switch(on, caller_text(service.host, who))
        service.kept.tell()
    elif on is not None:
        raise arguments.BadArgument("the argument 'on' must be true, false or omitted")
    service.drain.report(session, rid)


VERBS: dict[str, Callable[[LockNode, int, int, Args], None]] = {
    "break": _break,
    "confirm_break": _confirm_break,
    "reads_marks": _reads_marks,
    "drain": _drain,
}
