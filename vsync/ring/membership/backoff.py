"""Nodes that are alive but could not be taken into the ring are tried again after a delay that doubles."""

from __future__ import annotations

from vsync.ring.engine_state import EngineState
from vsync.ring.membership import node_lists, survey
from vsync.ring.roll_call import probation
from vsync.types.views import Member

MAX_BACKOFF = 4  #: token timeouts between two attempts, at most
REMEMBERED = 8  #: a delay is forgotten after this many times its length


def backing_off(e: EngineState, member: Member) -> bool:
    """True if it is too early to form a ring with this member again."""
    until, _ = e.backoff.get(member, (0, 0))
    return e.now < until and member not in e.ring.member_set and not probation.decides(e, member.node)


def back_off(e: EngineState, now: int) -> None:
    """Leave nodes alone for a while that are alive but not in the new ring. Otherwise views would change without
    end.

    The delay is remembered for some time after the node has come back. A node may join well and then receive
    nothing, as on a path that loses large packets; it would break up the ring once a second.
    """
    e.backoff = {m: (u, d) for m, (u, d) in e.backoff.items() if now < u + REMEMBERED * d}
    excluded = sorted(_excluded(e))
    for member in excluded:
        last = e.backoff.get(member, (0, e.timing.consensus // 2))[1]
        delay = min(2 * last, MAX_BACKOFF * e.timing.token)
        e.backoff[member] = (now + delay, delay)
        e.log("excluded", node=member.node, again_in_ms=delay // 1000)
    node_lists.send(e, tuple(member.node for member in excluded))  # their lists may lack this node
    g = e.gathering
    survey.ring_installed(e, {*excluded, *(g.failed & g.rows.keys())} - e.departed)


def _excluded(e: EngineState) -> set[Member]:
    """Return the members that are alive and yet not in the new ring."""
    g = e.gathering
    alive = {member for _, heard in g.rows.values() for member in heard} | g.heard | g.probed
    return (g.failed & alive) - e.ring.member_set - e.departed
