"""A node whose incarnation is lower than one that the others remember.

That happens if the wall clock was ahead at an earlier start, and no state directory has kept the number. The others
take its frames for those of a dead process. So they tell it by a JOIN that holds the remembered incarnation for
failed, and it takes a higher one. ``vsync.core.incarnations`` decides whether it may.
"""

from __future__ import annotations

from vsync.errors import FrameError
from vsync.ring.engine_state import EngineState
from vsync.ring.outputs import Outdated
from vsync.ring.states import State
from vsync.types.views import Member
from vsync.wire.frames import FrameType
from vsync.wire.membership_frames import Join, encode_join

SPREAD = 1 << 24  #: processes that are told the same number take different ones, up to this much higher
HIGHEST = 1 << 62  #: no clock gives this number, and a state directory can count on from it


def tell(e: EngineState, node: int) -> None:
    """A frame of an earlier incarnation of this node has come: tell the node which one is remembered.

    The frame may just have been late. Then the remembered incarnation gets the JOIN, and passes over it like any
    JOIN of another ring that has failed it.
    """
    if e.state is State.OPERATIONAL and node not in e.ring.by_node and e.may_inform(node):
        remembered = frozenset({Member(node, e.youngest[node])})
        join = Join(e.info, e.ring_seq, e.ring.member_set | remembered, remembered, leaving=False)
        e.send(node, encode_join(e.headers[FrameType.JOIN], join))


def refuse_younger_self(e: EngineState, sender: Member, join: Join) -> None:
    """Refuse a node that knows a younger incarnation of this one: the two can never agree.

    Ask for a higher incarnation only if the younger one has failed, so that no live member is driven out.
    """
    youngest = max((m for m in join.proc | join.failed if m.node == e.me.node), default=e.me)
    if youngest <= e.me:
        return
    higher = youngest.incarnation + 1 + e.me.incarnation % SPREAD
    if youngest in join.failed and higher < HIGHEST:
        e.output(Outdated(sender.node, higher))
    raise FrameError(
        f"node {sender.node} at {join.info.address} knows a younger incarnation of node id {e.me.node}: "
        "the id is used twice, or this node's clock was set back and its state directory lost"
    )
