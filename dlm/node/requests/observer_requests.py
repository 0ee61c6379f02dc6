"""The requests that observe a name without a lock: ``read``, ``watch`` and ``unwatch`` (``dlm.node.observing``)."""

from __future__ import annotations

from functools import partial
from typing import Any

from dlm.node import facts
from dlm.node.node import LockNode
from dlm.node.observing.reads import Read
from dlm.node.observing.rows import leader_of, shared
from dlm.node.observing.watches import NO_QUORUM, Watch
from dlm.node.requests.lock_requests import Args, Verb, entered_space
from dlm.protocol import arguments
from dlm.protocol.arguments import BadArgument


def _read(service: LockNode, session: int, rid: int, args: Args) -> None:
    key = entered_space(service, session, args).prefix + arguments.name(args)

    def refuse(read: Read) -> None:
        service.reads.finish(read)
        service.host.refuse(session, rid, "no_quorum", NO_QUORUM)

    service.reads.add(
        Read(session, key, partial(_look, service, rid, args), refuse, shows_holders=not args.get("fact"))
    )


def _look(service: LockNode, rid: int, args: Args, read: Read) -> None:
    """Reply with what the table has now, as soon as no failure can undo that."""
    replica, table, is_fact = service.replica, service.table, not read.shows_holders
    if refusal := _refusal(service, args, read):
        service.reads.finish(read)
        service.host.refuse(read.session, rid, refusal.code, str(refusal))
        return
    resource = shared(table, read.key)
    result: dict[str, Any]
    if is_fact:
        result = {"value": resource.value if resource else b"", "pinned": read.key in table.facts.rows}
    else:
        result = {"leader": resource and leader_of(resource)}

    def reply(is_confirmed: bool) -> None:
        if is_confirmed and service.reads.is_open(read):  # after a failure, the read begins again
            service.reads.finish(read)
            service.host.reply(read.session, rid, result)

    needed = max(table.facts.needed(read.key), table.facts.base) if is_fact else 0
    if table.applied <= replica.replay_log.stable and replica.is_stored(needed):
        reply(True)
    else:
        service.replies.confirmations.reply_when_stored(read.session, rid, reply, needed)


def _refusal(service: LockNode, args: Args, read: Read) -> BadArgument | None:
    """The lockspace may have been released since the request, and another user may have created it again."""
    try:
        entered_space(service, read.session, args)
    except BadArgument as refusal:
        return refusal
    return (
        None if read.shows_holders else facts.refusal(service.replica, service.sessions[read.session].who, read.key)
    )


def _watch(service: LockNode, session: int, rid: int, args: Args) -> None:
    number, space = arguments.number(args, "w", 1), entered_space(service, session, args)
    watch = Watch(session, number, space, space.prefix + arguments.name(args), args.get("permits") is True)
    watch.rid, watch.fails = rid, arguments.fails(args)
    service.watches.add(watch)


def _unwatch(service: LockNode, session: int, rid: int, args: Args) -> None:
    if (watch := service.watches.find(session, arguments.number(args, "w", 1))) is not None:
        service.watches.remove(watch)
    service.host.reply(session, rid, {})


VERBS: dict[str, Verb] = {"read": _read, "watch": _watch, "unwatch": _unwatch}
