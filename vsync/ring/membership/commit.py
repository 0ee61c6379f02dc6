"""Commit: the commit token goes round twice, so that every member knows that all have agreed.

In the first lap each member accepts it if the token names exactly its own candidates. It stores the id of the new
ring and adds its entry: the ring it comes from, which packets of that it has, and what the layers above have to
say. In the second lap each member sees all entries and goes to Recovery. When the token comes back to the
representative once more, it starts the regular token of the new ring.

Before the commit token leaves a member, the ring id is on disk, and so is the fact that this ring may become a
primary view. So no restarted node can use the id again. From then on the member adds no packets to its old ring
except through the new one, because its entry says what it has.
"""

from __future__ import annotations

from dataclasses import replace

from vsync.errors import FrameError
from vsync.ring.engine_state import EngineState, Forming
from vsync.ring.membership import admission, interrupted, node_lists, recovery
from vsync.ring.ordering import token_visit
from vsync.ring.ordering.window import RingWindow
from vsync.ring.states import State, Timer
from vsync.types.node_list import NodeList
from vsync.types.views import Member, RingId
from vsync.wire.frames import FrameType, Token
from vsync.wire.membership_frames import Commit, CommitEntry, decode_commit, encode_commit


def start(e: EngineState, members: tuple[Member, ...], now: int) -> None:
    """There is consensus, and this node is the representative: form a ring."""
    ring = RingId(next_ring_seq(e, members), e.me.node)
    _accept(e, Commit(ring, 0, members, [None] * len(members)), now)


def next_ring_seq(e: EngineState, members: tuple[Member, ...]) -> int:
    """Return the number of a new ring. It is the upper half of the fencing tokens.

    Disks that were restored from a copy have forgotten their last rings, and no node can tell. So the number also
    passes the clock, but only if every listed node is a member. Ring numbers rank views too, and an absent node may
    have overridden the quorum: its view must stay the newer one, however late the others return. It may be in a
    newer list than the stored one, which a member has sent during the view change.
    """
    seq = max(e.ring_seq, e.highest_ring_seq)
    is_complete = {*e.node_list.nodes, *e.peers.newest.nodes} <= {member.node for member in members}
    is_clock_sane = e.start_seq <= admission.HIGHEST_LEAP  # otherwise it would use up all numbers
    if is_complete and is_clock_sane:
        seq = max(seq, e.start_seq)
    return seq + 1


def on_commit(e: EngineState, sender: Member, token: Commit, now: int) -> None:
    """Accept the commit token, or go on to Recovery, or start the regular token of the new ring."""
    if e.me not in token.members:
        return
    e.counters["memb_commit_token_rx"] += 1
    if e.state is State.GATHER:
        mine = tuple(sorted(e.gathering.candidates()))
        if token.members == mine and token.ring.seq > e.ring_seq and _first_lap_is_mine(e, token):
            admission.check_ring_seq(e, sender, token.ring.seq)
            _accept(e, token, now)
        return
    forming = e.forming
    if forming is None or token.ring != forming.ring.id or token.hop <= forming.hop:
        return
    _check_unchanged(e, forming, token)
    forming.hop = token.hop
    count = len(token.members)
    if e.state is State.COMMIT and None not in token.entries:
        forming.entries = {m.node: x for m, x in zip(token.members, token.entries, strict=True) if x}
        forming.node_lists = _node_lists(token)
        interrupted.resolve(e, forming)
        interrupted.store_result(e, forming)
        e.enter(State.RECOVERY)
        recovery.begin(e, now)
        token.hop += 1
        _send_on(e, token, now)
    elif e.state is State.RECOVERY and token.hop == 2 * count and e.me == token.members[0]:
        forming.commit_frame = None
        token_visit.visit(e, forming.ring, Token(token.ring, token_seq=1), now)


def _check_unchanged(e: EngineState, forming: Forming, token: Commit) -> None:
    """Raise ``FrameError`` if the token has come back with other members, or with another entry of this node."""
    if token.members != forming.ring.members:
        raise FrameError("commit token with other members than in its first lap")
    if e.state is State.COMMIT and forming.commit_frame is not None:
        place = token.members.index(e.me)
        if token.entries[place] != decode_commit(forming.commit_frame).entries[place]:
            raise FrameError("commit token with an entry that this node has not written")


def _first_lap_is_mine(e: EngineState, token: Commit) -> bool:
    place = token.members.index(e.me)
    return token.hop == place and all(token.entries[:place]) and not any(token.entries[place:])


def _accept(e: EngineState, token: Commit, now: int) -> None:
    e.forming = Forming(RingWindow(token.ring, token.members, e.me))
    e.ring_seq = token.ring.seq
    e.agree_on(token.members)
    e.enter(State.COMMIT)
    old = e.ring
    recovered = interrupted.recovered_views(e)
    interrupted.note_never_committed(e, token)
    e.record = replace(e.record, ring_seq=e.ring_seq, pending_views=interrupted.pending_views(e, token))
    e.persist(e.record.encode())
    named = node_lists.named_by(e, interrupted.recovered_node_lists(e))
    token.node_lists += [packed for packed in named if packed not in token.node_lists]
    place = token.members.index(e.me)
    payload, senders = e.compose_payload(()), tuple(sorted(old.must_deliver_from))
    token.entries[place] = CommitEntry(
        old.id, old.aru, old.high, payload, senders, old.stable, recovered, e.not_recovered
    )
    token.hop += 1
    e.timers[Timer.TOKEN] = now + e.lap_time()
    _send_on(e, token, now)


def _node_lists(token: Commit) -> dict[bytes, NodeList]:
    found = {}
    for packed in token.node_lists:
        try:
            node_list = NodeList.unpack(packed)
        except ValueError:
            continue  # a member whose entry names it has no vote
        found[node_list.digest] = node_list
    return found


def _send_on(e: EngineState, token: Commit, now: int) -> None:
    assert e.forming is not None
    e.forming.hop = max(e.forming.hop, token.hop - 1)
    e.forming.commit_frame = encode_commit(e.headers[FrameType.COMMIT], token)
    e.counters["memb_commit_token_tx"] += 1
    e.send(e.forming.ring.successor.node, e.forming.commit_frame)
    e.timers[Timer.RETRANSMIT] = now + e.timing.join
