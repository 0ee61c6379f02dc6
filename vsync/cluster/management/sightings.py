"""Finds out who answers at the join port of another node. The result is advice for people: nothing acts on it."""

from __future__ import annotations

import threading
from collections.abc import Iterable

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.certificates import Roster, is_ahead, is_of_seeker, pin_of, pin_shown, roster_shown
from vsync.cluster.management.port_calls import HandshakeFailed, HandshakeTimedOut, certificate_at
from vsync.errors import RequestFailed
from vsync.types.node_list import Peer
from vsync.types.status.node import Sighting


def sight(address: str, stored: StoredNode) -> Sighting:
    """Return what the node with this address is to the ``stored`` one."""
    try:
        return judge(certificate_at(address), stored)
    except HandshakeFailed:
        return "no_tls"
    except HandshakeTimedOut:
        return "stalled"
    except RequestFailed as error:
        return "closed" if isinstance(error.__context__, ConnectionRefusedError) else "silent"


def sight_all(peers: Iterable[Peer], stored: StoredNode) -> dict[Peer, Sighting]:
    """Look at the other nodes in parallel, each over the first link that answers."""
    others = [peer for peer in peers if peer.node != stored.node]
    found: dict[Peer, Sighting] = {}

    def look(peer: Peer) -> None:
        for address in peer.addresses:
            found[peer] = sight(address, stored)
            if found[peer] not in ("closed", "silent"):
                return

    threads = [threading.Thread(target=look, args=(peer,), name="vsync-sight", daemon=True) for peer in others]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return {peer: found[peer] for peer in others}


def judge(certificate: bytes, stored: StoredNode) -> Sighting:
    """As ``sight``, for the certificate that the port has shown."""
    if is_of_seeker(certificate):
        return "waiting"
    ours, theirs, store = Roster.of(stored), roster_shown(certificate), stored.store
    if theirs is not None:
        if theirs.cluster != ours.cluster:
            return "foreign"
        added_here, added_there = dict(ours.nodes)[stored.node], dict(theirs.nodes).get(stored.node)
        if theirs.version > ours.version and added_there != added_here:
            return "removed" if added_there is None else "replaced"
    if is_ahead(certificate, store.serial, store.keys.accepted[0]):
        return "ahead"
    if pin_shown(certificate) in map(pin_of, store.keys.accepted):
        return "same"
    return "other_key" if theirs is None else "behind"
