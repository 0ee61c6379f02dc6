"""Which verdict of a seed may stop a node, and which greetings show a second cluster instead. No I/O.

Node lists form one chain, and a node that has left it never returns with the same identity. So a later list without
the node proves its removal. An override can branch the chain, and then each side may have removed the other.
Neither version is newer in that case: only the operator knows which side is right.
"""

from __future__ import annotations

from vsync.cluster.keystore.autopilot import Identity
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.greetings import Running, Verdict
from vsync.types.node_list import NodeList
from vsync.types.status.node import ConflictKind


def is_newer(seed: Running, stored: StoredNode) -> bool:
    """True if the seed's node list can have been made from the stored one."""
    theirs, ours = seed.node_list, stored.node_list
    if theirs is None or seed.cluster != stored.store.cluster or theirs.version <= ours.version:
        return False
    return not any(_has_dropped(ours, Identity(*who)) for who in zip(theirs.nodes, theirs.added, strict=True))


def dismisses(seed: Running, stored: StoredNode) -> bool:
    """True if the seed's verdict, provided that it is newer, means that the stored node must not run."""
    listed = seed.node_list and seed.node_list.peer(stored.node)
    may_be_added_again = listed and listed.addresses == stored.own.addresses  # the ring decides that
    return seed.verdict is Verdict.MAY_ENTER or (seed.verdict is Verdict.REMOVED and not may_be_added_again)


def conflict(seed: Running, stored: StoredNode) -> ConflictKind | None:
    """Return why the seed can grant the same locks as the stored node, which keeps running."""
    if seed.cluster != stored.store.cluster:
        return "other_cluster"
    if seed.verdict is Verdict.NO_QUORUM:
        return None
    is_copy = seed.who.node == stored.node and seed.node_list and seed.node_list.peer(stored.node)
    is_elsewhere = is_copy and is_copy.addresses != stored.own.addresses
    is_apart = seed.verdict is not Verdict.LISTED or _has_dropped(stored.node_list, seed.who) or is_elsewhere
    return "other_list" if is_apart else None


def _has_dropped(node_list: NodeList, who: Identity) -> bool:
    return who.added <= node_list.version and node_list.added_in(who.node) != who.added
