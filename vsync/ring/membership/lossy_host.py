"""If a ring must go on without a living node, that is the one whose host loses packets.

These rules apply only to rings without the roll call, such as one with a member of the last release.

In the short time of a view change such a host may miss only one other node. That looks like a broken path, and of
its two ends the one with the higher id would go. The transport knows more, as it measures all paths all the time,
and names the host on whose paths the loss is. Then

* what that host says about other members is not believed, and nobody steps back for it;
* it is failed at a consensus timeout that would fail other living nodes;
* if its loss is *heavy*, it is failed at any view change, and a primary ring does not take it in;
* the token timeout counts from the beginning of the lease, as one slow rotation may follow another.

The other members of a primary ring must have a majority without it: a newcomer may have no vote yet.
A wrong report can cost the named node its place, and nothing else.
"""

from __future__ import annotations

from vsync.ring.engine_state import EngineState
from vsync.ring.roll_call import roster
from vsync.types import Member

__all__ = ["dispensable", "heavy_member", "keeps_out", "reported", "token_deadline"]


def reported(e: EngineState) -> int:
    """Return the node that the transport has named; 0 if there is none, or if the roll call decides about it."""
    return 0 if roster.covers(e, e.lossy_node) else e.lossy_node


def dispensable(e: EngineState) -> Member | None:
    """Return the lossy host if it is a candidate, and the other candidates are there and can do without it."""
    g = e.gathering
    candidates = g.candidates()
    lossy = next((member for member in candidates if member.node == reported(e) and member != e.me), None)
    if lossy is None:
        return None
    others = candidates - {lossy}
    return lossy if others <= g.heard | g.agreed and e.have_quorum(others) else None


def heavy_member(e: EngineState) -> Member | None:
    """Return the member with heavy loss, if the ring can do without it."""
    lossy = e.ring.by_node.get(reported(e))
    return lossy if lossy is not None and e.heavy_loss and e.have_quorum(e.ring.member_set - {lossy}) else None


def keeps_out(e: EngineState, member: Member) -> bool:
    """True if the working ring is not to be broken up for this node."""
    outside = member.node == reported(e) and member.node not in e.ring.by_node
    return outside and e.heavy_loss and e.have_quorum(e.ring.member_set)


def token_deadline(e: EngineState, now: int) -> int:
    """Return when the ring is lost if the token that has just come does not return."""
    if e.lease_basis is None or reported(e) not in e.ring.by_node:
        return now + e.timing.token
    return max(e.lease_basis + e.timing.token + e.timing.hold, now + e.timing.token // 2)
