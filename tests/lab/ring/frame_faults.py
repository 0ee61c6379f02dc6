"""Faults at one frame: something breaks at the k-th frame of one type that is sent or received in one state.

A *cell* is (type, state, side, action). ``NEVER_SENT`` says which frames no node sends in which state, and why.
Every run checks that (``check_sent``, rule STEP), so the table cannot be wrong unnoticed. All other cells occur:
``python -m tests.sim ring --coverage`` counts them, and ``tests/simulators/ring/faults/test_nemesis.py`` runs until
all have been met.

For a frame that is sent, the state is the one in which the engine made it. For one that is received, it is the
state in which the core is given the frame.

Some cells are rare, as a node is in Commit for milliseconds only. So a fault may *lure* its frame: when a node
comes to the state, the network brings it a copy of an earlier frame of that type, or the node is asked to leave.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from vsync.testing.evs_views import Violation
from vsync.wire.frames import COMPLETE, DATA, FORWARD, FORWARDED, author_of, decode_data
from vsync.wire.membership_frames import Join, decode_join

Cell = tuple[str, str, str, str]  #: type, state, side, action

#: As in ``vsync.wire.FrameType``, from 1 on. The later types are no steps of the protocol.
TYPES = ("DATA", "TOKEN", "JOIN", "COMMIT", "MERGE_DETECT", "HOLD_CANCEL")
STATES = ("gather", "commit", "recovery", "operational")
SIDES = ("sent", "received")
ACTIONS = ("crash", "cut", "drop", "duplicate", "pause", "leave")
TYPE_AT = 3  #: the byte of a frame that holds its type
MESSAGE_FRAMES = (DATA, FORWARD)  #: the types of the frames that carry a node's messages

_NO_RING = "only a ring's token lets packets and tokens out, and no ring is active (Engine.active_ring)"
_NO_FORMING = "a commit token belongs to a ring in the making; here there is none (Engine.forming)"
_MERGE = "the merge timer runs in Operational only (states.TIMERS)"
_WAKE = "wake() does nothing but in Operational: no token is held elsewhere"

#: What no node ever sends, and why. Everything can be *received* in any state: links delay and duplicate.
NEVER_SENT = {
    ("DATA", "gather"): _NO_RING,
    ("DATA", "commit"): _NO_RING,
    ("TOKEN", "gather"): _NO_RING,
    ("TOKEN", "commit"): _NO_RING,
    ("COMMIT", "gather"): _NO_FORMING,
    ("COMMIT", "operational"): _NO_FORMING,
    ("MERGE_DETECT", "gather"): _MERGE,
    ("MERGE_DETECT", "commit"): _MERGE,
    ("MERGE_DETECT", "recovery"): _MERGE,
    ("HOLD_CANCEL", "gather"): _WAKE,
    ("HOLD_CANCEL", "commit"): _WAKE,
}

_TOLD_FIRST = "layers above are told of a view before the note that the ring is Operational"
_GOODBYE = "outside Gather a JOIN is a goodbye: the process ends with this frame"

#: What can occur but has no effect, and why.
POINTLESS: dict[Cell, str] = {
    ("JOIN", state, "sent", action): _GOODBYE
    for state in ("commit", "recovery", "operational")
    for action in ("pause", "leave")
} | {("HOLD_CANCEL", "recovery", "sent", action): _TOLD_FIRST for action in ACTIONS}

#: All that can occur.
CELLS: tuple[Cell, ...] = tuple(
    (kind, state, side, action)
    for kind in TYPES
    for state in STATES
    for side in SIDES
    for action in ACTIONS
    if not (side == "sent" and (kind, state) in NEVER_SENT) and (kind, state, side, action) not in POINTLESS
)

_JOIN = TYPES.index("JOIN") + 1
_FORBIDDEN = {(TYPES.index(kind) + 1, state): why for (kind, state), why in NEVER_SENT.items()}


def check_sent(frame: bytes, state: str, node: int, to: tuple[int, ...] = ()) -> None:
    """STEP: check that a node may send this frame in this state, ``to`` these nodes."""
    kind = frame[TYPE_AT]
    why = _FORBIDDEN.get((kind, state))
    if kind == _JOIN and state != "gather" and not _needs_no_gather(decode_join(frame), state, to):
        why = _GOODBYE
    if kind == DATA and _may_follow_a_gap(frame):
        why = "a member numbers the messages of another one only while it has all earlier packets"
    if why is not None:
        raise Violation("STEP", f"node {node} sent {TYPES[kind - 1]} in {state}, but {why}")


def _may_follow_a_gap(frame: bytes) -> bool:
    _, packet = decode_data(frame)
    return packet.flags & (FORWARDED | COMPLETE) == FORWARDED and author_of(packet.body) != packet.origin


def _needs_no_gather(join: Join, state: str, to: tuple[int, ...]) -> bool:
    """True for a goodbye, and for the JOIN that tells one node which of its incarnations is remembered."""
    return join.leaving or (state == "operational" and len(to) == 1 and tuple(m.node for m in join.failed) == to)


@dataclass(slots=True)
class Rule:
    """Do ``action`` at the ``left``-th frame of type ``kind`` that a node in ``state`` sends or receives."""

    kind: int
    state: str
    side: str
    action: str
    left: int
    node: int | None = None  #: only at this node
    lures: int = 0  #: how often the network may bring such a frame about

    def fires(self, frame: bytes, state: str, side: str, node: int) -> bool:
        """True if this is the frame. Counts it if it could have been."""
        if side != self.side or frame[TYPE_AT] != self.kind or state != self.state:
            return False
        if self.node is not None and node != self.node:
            return False
        self.left -= 1
        return self.left == 0

    @property
    def name(self) -> Cell:
        """Its cell in the table of coverage."""
        return (TYPES[self.kind - 1], self.state, self.side, self.action)

    @property
    def takes_a_leave(self) -> bool:
        """True if only a node that leaves sends such a frame."""
        return self.kind == _JOIN and self.side == "sent" and self.state != "gather"


def draw_rule(rng: Random, nodes: int) -> Rule:
    """Draw any cell that can occur, at its first frame or a later one."""
    kind, state, side, action = rng.choice(CELLS)
    left = rng.choice([1, 1, 2, 3, 5, 10])
    node = rng.randint(1, nodes) if rng.random() < 0.3 else None
    return Rule(TYPES.index(kind) + 1, state, side, action, left, node, lures=rng.choice([0, left]))
