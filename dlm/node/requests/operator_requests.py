"""Requests about locks in trouble: breaking one, draining the node, and dealing with failed nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from dlm.node.locks.orphan_permissions import administers
from dlm.node.node import LockNode
from dlm.node.operators.breaks import caller_text
from dlm.protocol import arguments
from dlm.protocol.arguments import BadArgument
from dlm.table.messages import key_of

# -- failure requests ------------------------------------------------------------------------------------------
# Requests about failed nodes: what waits for them, that an application has recovered, that a node is off.


def _failures(service: LockNode, session: int, rid: int, args: Args) -> None:
    """All failures that replies may wait for, of all lockspaces."""
    service.host.reply(session, rid, service.table.failures.rows(service.replica.now))


def _recoveries(service: LockNode, session: int, rid: int, args: Args) -> None:
    """What an application has to recover from in a lockspace."""
    found = service.recovery.recoveries(service.lockspaces.seen(session, args))
    service.host.reply(session, rid, list(map(service.recovery.row, found)))


def _watch(service: LockNode, session: int, rid: int, args: Args) -> None:
    """From now on the session hears of them ("recover"), once of each, when they are ready."""
    service.recovery.watch(session, service.lockspaces.seen(session, args))
    service.host.reply(session, rid, {})


def _recovered(service: LockNode, session: int, rid: int, args: Args) -> None:
    """Of a node's failures in a lockspace; with ``position`` those up to it. Answered when all members know."""
    space, node = service.lockspaces.seen(session, args), arguments.number(args, "node", 1)
    upto = arguments.number(args, "position", 0, (1 << 63) - 1)
    found = [each for each in service.recovery.recoveries(space) if each.node == node and each.position <= upto]
    name = service.host.config.name(node)
    _check_view(service)
    if not found:
        text = f"nothing in lockspace {space!r} waits for recovery from a failure of node {name}"
        raise BadArgument(text, code="no_failure")
    if not all(map(service.recovery.ready, found)):
        text = f"node {name} may still hold locks in lockspace {space!r}: wait for STONITH or the grace period"
        raise BadArgument(text, code="early")
    service.recovery.recovered(session, rid, found, _who(service, session))


def _fences(service: LockNode, session: int, rid: int, args: Args) -> None:
    service.host.reply(session, rid, service.fencing.rows())


def _fence_check(service: LockNode, session: int, rid: int, args: Args) -> None:
    """Ask this node's fence agent for the status of a node: so an operator knows whether it works from here."""
    node = arguments.number(args, "node", 1)
    _check_administrator(service, session)
    if not service.fencing.check(session, rid, node):
        raise BadArgument(f"this node has no fence agent for node {service.host.config.name(node)}", code="unknown")


def _fence_ack(service: LockNode, session: int, rid: int, args: Args) -> None:
    """An operator says that a failed node is down. No program can check that, so the log says who it was."""
    target, who = arguments.number(args, "node", 1), service.sessions[session].who
    name = service.host.config.name(target)
    _check_administrator(service, session)
    _check_view(service)
    if not service.fencing.acknowledge(session, rid, target, _who(service, session)):
        raise BadArgument(f"no STONITH is pending for node {name}", code="unknown")
    service.host.event("dlm.fence_ack", target=name, uid=who.uid, pid=who.pid, program=who.name)


def _check_view(service: LockNode) -> None:
    if not service.replica.open:
        text = "this node is not in a primary view, so it cannot inform the cluster: use a node that has a quorum"
        raise BadArgument(text, code="no_quorum")


def _check_administrator(service: LockNode, session: int) -> None:
    if not administers(service.replica, service.sessions[session].who):
        raise BadArgument(service.sessions[session].who.operators_only("do this"), code="permission")


def _who(service: LockNode, session: int) -> str:
    who = service.sessions[session].who
    return f"uid {who.uid}, {who.name}, process {who.pid}"


# -- operator requests -----------------------------------------------------------------------------------------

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
    "failures": _failures,
    "recoveries": _recoveries,
    "recover_watch": _watch,
    "recovered": _recovered,
    "fences": _fences,
    "fence_ack": _fence_ack,
    "fence_check": _fence_check,
}
