"""The requests about a lock's hold limit (``dlm.node.hold_limits``)."""

from __future__ import annotations

from dlm.node.locks.handles import Handle
from dlm.node.node import LockNode
from dlm.node.requests.lock_requests import Args, Verb, handle_of
from dlm.protocol import arguments
from dlm.protocol.arguments import BadArgument
from dlm.protocol.modes import NONE


def _limited(service: LockNode, session: int, args: Args) -> Handle:
    found = handle_of(service, session, args)
    if found is None or found.mode == NONE:
        raise BadArgument("the lock has been lost", code="lost")
    if not found.hold_until:
        raise BadArgument("this lock has no hold limit: request it with max_hold_us")
    return found


def _hold_left(service: LockNode, session: int, rid: int, args: Args) -> None:
    """A client that has waited for its lock cannot tell when it was granted, so it asks (H2)."""
    service.host.reply(session, rid, {"left_us": service.hold_limits.left_us(_limited(service, session, args))})


def _renew(service: LockNode, session: int, rid: int, args: Args) -> None:
    """A broken lock is not renewed, so that its holder cannot delay the break."""
    hold_us, found = arguments.number(args, "max_hold_us", 1), _limited(service, session, args)
    if (session, found.h) in service.taken.unreleased:
        raise BadArgument("the lock was broken", code="lost")
    service.hold_limits.renew(found, hold_us)
    service.host.reply(session, rid, {})


VERBS: dict[str, Verb] = {"hold_left": _hold_left, "renew": _renew}
