"""Apply changes of the node list, and send the newest list to nodes that missed one.

The list by which votes are counted is stored with the last primary view. It changes by a message in a primary view
(``Engine.apply_node_list``) and with each primary view, and travels in the commit token.

A node that introduces itself with an older list is sent the newest one. So a node that was off while the others
moved finds them again, and one that was removed learns why the others refuse it. It stores that, and
has no vote from then on: several removed nodes may be a majority of the list that they knew. A machine
that was replaced counts as removed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from vsync.errors import FrameError
from vsync.quorum.policy import known_cluster_id, newest_primary, removal
from vsync.ring.engine_state import EngineState
from vsync.ring.membership.failure import Ground, fail
from vsync.ring.outputs import Send, SendOnce
from vsync.ring.state_record import StateRecord
from vsync.types.node_list import NodeList
from vsync.types.status.problem import Problem
from vsync.types.views import NO_RING, Entry, Member, RingId
from vsync.wire.frames import FrameType
from vsync.wire.membership_frames import NodeInfo, NodeListFrame, encode_node_list

REMIND = 8  #: MERGE_DETECT frames to absent nodes between two that come with the node list


def apply(e: EngineState, node_list: NodeList) -> None:
    """A change was delivered in a primary view: count by ``node_list``, and form the next ring by it."""
    e.record = replace(e.record, node_list=node_list, new_list=True)
    learn(e, node_list, e.record.last_primary, e.record.cluster_id)
    e.update_settings()
    e.introduce()
    exclude_removed(e, node_list)


def exclude_removed(e: EngineState, node_list: NodeList) -> bool:
    """Keep the members that ``node_list`` does not name out of the next ring; if it is this node, the others.

    If the list has a word, that counts. True if there are any.
    """
    parted = {member for member in e.ring.members if member.node not in (node_list.word or node_list).nodes}
    if e.me in parted:
        parted = set(e.ring.member_set - {e.me})
    e.departed |= parted
    fail(e, parted, Ground.INELIGIBLE)
    return bool(parted)


def learn(e: EngineState, node_list: NodeList, last_primary: RingId, cluster_id: int) -> None:
    """There is this list, which goes with ``last_primary``: send to its nodes, if no newer one is known."""
    is_news = e.peers.learn(node_list, last_primary, cluster_id, e.record)
    e.update_peers()  # also without news, because the caller may have just stored a list that was already known
    if is_news:
        e.info = replace(e.info, node_list=max(e.info.node_list, e.peers.added_again_in(e.record)))


def learn_from_entries(e: EngineState, node_list: NodeList | None, entries: Mapping[int, Entry]) -> None:
    """Learn the list by which the ring that is being formed is counted."""
    last_primary, cluster_id = newest_primary(entries.values()), known_cluster_id(entries.values())
    if node_list is not None and cluster_id:
        learn(e, node_list, last_primary, cluster_id)
    elif len(entries) > 1 and not last_primary.seq and e.peers.newest_frame.last_primary.seq:
        # No node here has been in a primary view. What this node heard since its start may be known to no node any
        # more, and to send to nodes that the others refuse would keep all from ever coming together.
        e.peers.forget(e.record)
        e.update_peers()


def named_by(e: EngineState, node_lists: Iterable[NodeList | None]) -> list[bytes]:
    """Return the lists that the commit token must carry, so that every member can read this node's entry."""
    named = [e.node_list, *(view.node_list for view in e.record.pending_views), *node_lists]
    return sorted({node_list.packed for node_list in named if node_list is not None})


def may_not_probe(e: EngineState) -> bool:
    """True if the other nodes have gone on without this one, and would refuse it."""
    overtaken = e.peers.newest_frame.last_primary > e.record.last_primary or e.record.tells_removal_of(e.me.node)
    return e.peers.is_removed and e.ring.alone and overtaken


def removal_is_news(e: EngineState) -> bool:
    """True if this node may still vote by its record, though a later primary view has a list without it."""
    later = e.peers.newest_frame.last_primary > e.record.last_primary
    voted = e.record.last_primary.seq > 0 and not e.record.tells_removal_of(e.me.node)
    return later and voted and e.peers.is_removed


def store_removal(e: EngineState) -> None:
    """Give up the vote if this node has heard of its removal. No ring is being formed.

    To other nodes, of any release, it looks like one with an empty disk from now on. A recovered view has to be
    settled first, because its installation writes the record.
    """
    if e.recovered or not removal_is_news(e):
        return
    node_list, last_primary = e.peers.newest, e.peers.newest_frame.last_primary
    e.record = StateRecord(e.record.ring_seq, (), last_primary, e.record.cluster_id, node_list=node_list)
    e.persist(e.record.encode())
    e.log("removed", remedy=removal(e.me.node, e.peers.is_replaced).text(e.is_managed))
    e.update_peers()
    e.introduce()
    exclude_removed(e, node_list)


def send_if_newer(e: EngineState, sender: Member, info: NodeInfo) -> None:
    """Another node of the cluster has introduced itself: send it the newest list if its own is older."""
    if _behind(e, sender, info):
        e.output(Send((sender.node,), _frame(e)))


def send_to_stranger(e: EngineState, sender: Member, info: NodeInfo) -> None:
    """As ``send_if_newer``, for a machine that is refused. It goes to the address that the machine names."""
    if info.cluster == e.config.cluster and _behind(e, sender, info):
        e.output(SendOnce(sender.node, info.address, _frame(e)))


def is_predecessor(e: EngineState, sender: Member, info: NodeInfo) -> bool:
    """True if the sender's id has been given to another machine since it was a member, or since it was admitted.

    A sender without a stored view and without an admission has an empty disk, so it may be the listed machine.
    """
    is_known = info.last_primary > NO_RING or info.node_list > 0
    if not is_known or info.last_primary >= e.record.last_primary:
        return False
    return info.node_list < (e.node_list.added_in(sender.node) or 0)


def refuse_unlisted(e: EngineState, sender: Member, info: NodeInfo) -> Problem:
    """Send the newest list to a node that is not in it. Return why it is refused."""
    send_to_stranger(e, sender, info)
    who = f"node {sender.node} at {info.address}"
    if sender.node in e.peers.newest.removed_ids:
        return Problem("removed", f"{who} was removed from the cluster", address=info.address)
    code = "unlisted" if e.record.node_list else "not_in_files"
    return Problem(code, f"{who} is not in this node's configuration", address=info.address)


def send_now_and_then(e: EngineState, absent: tuple[int, ...]) -> None:
    """Tell absent nodes the newest list: after a long time they may know none of the addresses."""
    if e.counters["memb_merge_detect_tx"] % REMIND == 1:
        send(e, absent)


def send(e: EngineState, nodes: tuple[int, ...]) -> None:
    """Send the newest list to these nodes."""
    if nodes and e.peers.newest_frame.cluster_id and e.peers.newest.version > 1 and not e.peers.is_replaced:
        e.output(Send(nodes, _frame(e)))


def _behind(e: EngineState, sender: Member, info: NodeInfo) -> bool:
    """True if a node's list is older and it was not sent the newest one just now."""
    sent_at = e.peers.sent_at
    same = info.digest == e.info.digest or info.cluster_id not in (0, e.info.cluster_id)
    older = (info.last_primary, info.node_list) < (e.record.last_primary, e.info.node_list)
    soon = e.now - sent_at.get(sender.node, -e.timing.merge) < e.timing.merge
    if same or not older or not e.record.cluster_id or soon:
        return False
    if len(sent_at) > 1000:
        sent_at.clear()
    sent_at[sender.node] = e.now
    return True


def _frame(e: EngineState) -> bytes:
    return encode_node_list(e.headers[FrameType.NODE_LIST], e.peers.newest_frame)


def on_node_list(e: EngineState, sender: Member, news: NodeListFrame) -> None:
    """Another node has sent its newest list. Raises ``FrameError``."""
    if e.info.cluster_id not in (0, news.cluster_id):
        cause = f"node {sender.node} tells the node list of another cluster of this name"
        raise FrameError(Problem("other_lineage", cause))
    try:
        node_list = NodeList.unpack(news.node_list)
    except ValueError as error:
        raise FrameError(str(error)) from None
    learn(e, node_list, news.last_primary, news.cluster_id)
