"""Watches the join ports of the other nodes, so that ``vsync check`` knows of a fault before a command meets it."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterable

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.certificates import Roster, is_ahead, is_of_seeker, pin_of, pin_shown, roster_shown
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode
from vsync.cluster.management.port_calls import PAUSE_PER_CALL_S, HandshakeFailed, HandshakeTimedOut, certificate_at
from vsync.errors import NotConnected, RequestFailed
from vsync.ipc.reply import run_blocking
from vsync.types.node_list import Peer
from vsync.types.status.node import JoinPortRow, Sighting

CALM_S = 10.0  #: between two probes of a member whose port works, on average
ALERT_S = 3.0  #: between two rounds while a node is absent or has a fault
CONFIRM_S = 1.0  #: after a new view, and after a round that has seen something new


class Lookout:
    """Has a thread. It reports only what two rounds in one view have seen, because a node may just be starting.

    Each probe is a TLS handshake. If all nodes probed each other after a view change, they would take CPU time
    from the ring just when it is busiest. So a member whose port works is probed on its own random schedule.
    """

    def __init__(self, node: OwnNode, members: Members, local: LocalStore) -> None:
        self._node, self._members, self._local = node, members, local
        self._last_round: set[tuple[str, int, Sighting]] = set()  # own view, node, what was seen
        self._confirmed: set[tuple[str, int, Sighting]] = set()
        self._due: dict[Peer, float] = {}  # the members whose ports work, and when to probe each one again
        self._rest_until = 0.0  # not even a new view starts a round before this time
        self._woken, self._closed = threading.Event(), threading.Event()

    def rows(self, view: str) -> list[JoinPortRow]:
        """Return what was seen during this view. Any thread may ask."""
        return [{"node": node, "seen": seen} for during, node, seen in sorted(self._confirmed) if during == view]

    def start(self) -> None:
        threading.Thread(target=self._run, name="vsync-lookout", daemon=True).start()

    def wake(self) -> None:
        """There is a new view."""
        self._woken.set()

    def close(self) -> None:
        self._closed.set()
        self._woken.set()

    def _run(self) -> None:
        while not self._closed.wait(CONFIRM_S):
            self._woken.clear()
            try:
                self._woken.wait(self._look() - CONFIRM_S)
                self._closed.wait(self._rest_until - time.monotonic())
            except NotConnected:
                return
            except RequestFailed:
                continue  # the ring's thread is busy

    def _look(self) -> float:
        """Make one round, and return the seconds until the next."""
        standing, stored = self._node.standing(), self._local.stored
        if stored is None:
            return CONFIRM_S
        now, members = time.monotonic(), standing.members
        self._due = {peer: due for peer, due in self._due.items() if peer in members and now < due}
        known = (*standing.node_list.peers, *standing.added_since)  # ``vsync check`` waits for all of them
        seen = sight_all([peer for peer in known if peer not in self._due], stored)
        for peer in members:
            if peer in self._due:
                seen[peer] = "same"
            elif seen.get(peer) == "same":
                self._due[peer] = now + CALM_S * random.uniform(0.7, 1.3)
        running_apart = [peer for peer in standing.absent if seen.get(peer) == "same"]
        calls = 2 * len(running_apart)  # each of them is probed, and then asked
        self._rest_until = time.monotonic() + PAUSE_PER_CALL_S * calls - CONFIRM_S
        for peer, answer in run_blocking(self._members.ask(running_apart, "standing")).items():
            if isinstance(answer, RequestFailed):
                continue
            if answer["node"] != peer.node:  # all nodes show the same certificate, even this one
                seen[peer] = "other_node"
            elif answer["primary"]:
                seen[peer] = "primary"
        this_round = {(standing.view, peer.node, sighting) for peer, sighting in seen.items()}
        self._confirmed, self._last_round = this_round & self._last_round, this_round
        if not standing.absent and all(sighting == "same" for sighting in seen.values()):
            return min(self._due.values(), default=now + CALM_S) - time.monotonic()
        return ALERT_S if self._confirmed == this_round else CONFIRM_S


# -- sightings -------------------------------------------------------------------------------------------------
# Finds out who answers at the join port of another node. The result is advice for people: nothing acts on it.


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
