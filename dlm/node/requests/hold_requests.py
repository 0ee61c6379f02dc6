"""The request for what is left of a lock's hold limit (``dlm.node.hold_limits``)."""

from __future__ import annotations

from dlm.arguments import BadArgument
from dlm.modes import NONE
from dlm.node.node import LockNode
from dlm.node.requests.lock_requests import Args, Verb, handle_of


def _hold_left(service: LockNode, session: int, rid: int, args: Args) -> None:
    """A client that has waited for its lock cannot tell when it was granted, so it asks (H2)."""
    found = handle_of(service, session, args)
    if found is None or found.mode == NONE:
        raise BadArgument("the lock was lost right after its grant", code="lost")
    if not found.hold_until:
        raise BadArgument("this lock has no hold limit: request it with max_hold_us")
    service.host.reply(session, rid, {"left_us": service.hold_limits.left_us(found)})


VERBS: dict[str, Verb] = {"hold_left": _hold_left}
