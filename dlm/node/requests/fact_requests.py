"""The requests about job records, counters and tooz groups (``dlm.table.facts``).

The reply to ``pin`` reports the resulting state. The client repeats the request if that is not what it asked for:
the name had to become shared first, the view has changed, or the disks are stalled.
"""

from __future__ import annotations

from dlm.node import facts as access
from dlm.node.locks.lock_shares import lock_size
from dlm.node.locks.orphan_permissions import administers
from dlm.node.node import LockNode
from dlm.node.requests.lock_requests import Args, Verb, entered_space, handle_of, session_of
from dlm.protocol import arguments, fact_rows
from dlm.protocol.arguments import BadArgument
from dlm.table import bodies
from dlm.table.facts import DOUBT
from dlm.table.grants.pins import Purpose
from dlm.table.messages import COUNTABLE, Kind, split_key
from vsync.helpers.shapes import fits


def _pin(service: LockNode, session: int, rid: int, args: Args) -> None:
    replica, view, on = service.replica, service.replica.primary, args.get("on", True)
    if type(on) is not bool:
        raise BadArgument("on must be true or false")
    handle, caller = handle_of(service, session, args), session_of(service, session)
    if handle is None or view is None or not replica.complete:
        raise BadArgument("no such lock", code="unknown")
    key, who, facts = handle.key, caller.who, replica.table.facts
    if on and (refusal := access.refusal(replica, who, key)):
        raise refusal
    if not on and not administers(replica, who) and (refusal := access.owner_refusal(replica, who, key)):
        raise refusal
    is_done, needed = (key in facts.rows) == on, max(facts.needed(key), facts.base)
    # A pin is also the promise that the write which follows can be stored. A job must not run without that.
    if replica.store.is_stalled:
        service.host.reply(session, rid, {"pinned": not on})
    elif is_done:
        service.replies.confirmations.reply_when_stored(session, rid, {"pinned": on}, needed)
    else:
        account = Purpose.of(split_key(key)[1]).account(who.uid)
        room = access.room(replica, who, size := access.pin_size(replica, key, account))
        if on and not room:
            raise access.quota_refusal(replica, who.uid, size)
        if on and service.memory.ceilings:
            service.memory.check(caller.account, handle.size)
        if not on or len(replica.outbox) < room:  # any message in flight may be another pin
            replica.send(Kind.PIN, bodies.Pin(key, on, account, *view.id))
        _confirm_sent(service, session, rid, "pinned", key, True)


def _confirm_sent(service: LockNode, session: int, rid: int, field: str, key: bytes, if_pinned: bool) -> None:
    def result() -> dict[str, bool]:
        return {field: (key in service.table.facts.rows) == if_pinned}

    service.replies.confirmations.confirm_sent(service.jobs, session, rid, result, is_fact=True)


def _count(service: LockNode, session: int, rid: int, args: Args) -> None:
    space, amount, start = entered_space(service, session, args), args.get("amount"), args.get("start", 0)
    key = space.prefix + arguments.name(args)
    if not (amount is None or fits(amount, COUNTABLE)) or not fits(start, COUNTABLE):
        raise BadArgument("amount and start must be integers of 64 bits")
    if Purpose.of(key[len(space.prefix) :]) is not Purpose.COUNTER:
        raise BadArgument("the name of a counter must end with /counter")
    account = session_of(service, session).account
    may_create = not service.memory.ceilings or not service.memory.refuses(account, lock_size(space, key))
    service.counts.ask(session, rid, key, amount, start, may_create)


def _confirm_facts(service: LockNode, session: int, rid: int, args: Args) -> None:
    """Reply when all facts that a listing of this node can have shown are confirmed."""
    replica = service.replica
    if not replica.open:
        raise BadArgument("this node has no lock table in a primary view", code="no_quorum")
    if refusal := access.cluster_refusal(replica):
        raise refusal
    if replica.store.is_stalled:
        service.host.reply(session, rid, {"confirmed": False})
    else:
        service.replies.confirmations.reply_when_stored(session, rid, {"confirmed": True})


def _accept_loss(service: LockNode, session: int, rid: int, args: Args) -> None:
    """An operator says that the facts count as they are. No program can check that, so the log says who it was."""
    replica, who = service.replica, session_of(service, session).who
    if not administers(replica, who):
        raise BadArgument(who.operators_only("accept a loss"), code="permission")
    if not replica.open:
        raise BadArgument("this node has no lock table in a primary view: see vsync check", code="no_quorum")
    if DOUBT in replica.table.facts.rows:
        service.host.event("dlm.loss_accepted", uid=who.uid, pid=who.pid, program=who.name)
        replica.send(Kind.PIN, bodies.Pin(DOUBT, False, 0, *replica.table.ring))
        _confirm_sent(service, session, rid, "accepted", DOUBT, False)
    else:
        service.replies.confirmations.reply_when_stored(session, rid, {"accepted": None})


def _install_facts(service: LockNode, session: int, rid: int, args: Args) -> None:
    who, is_repeat = session_of(service, session).who, args.get("repeat", False)
    if not administers(service.replica, who):
        raise BadArgument(who.operators_only("install job records, counters and lockspaces"), code="permission")
    if type(is_repeat) is not bool:
        raise BadArgument("repeat must be true or false")
    if not fact_rows.is_portion(args.get("rows")):
        most = f"{fact_rows.PORTION_ROWS} keys with their rows, in {fact_rows.PORTION_BYTES} bytes"
        raise BadArgument(f"rows must be a list of valid facts: at most {most}")
    if not fact_rows.are_digests(expected := args.get("expected", ())):
        raise BadArgument(f"expected must be a list with {fact_rows.DIGEST_BYTES} bytes for each row")
    service.memory.check_facts(args["rows"])
    service.installs.ask(session, rid, args["rows"], is_repeat, tuple(expected))


VERBS: dict[str, Verb] = {
    "pin": _pin,
    "count": _count,
    "confirm_facts": _confirm_facts,
    "accept_loss": _accept_loss,
    "install_facts": _install_facts,
}
