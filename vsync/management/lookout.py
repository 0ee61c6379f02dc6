"""Watches the join ports of the other nodes, so that ``vsync check`` knows of a fault before a command meets it."""

from __future__ import annotations

import threading

from vsync.errors import NotConnected, RequestFailed
from vsync.management.local_store import LocalStore
from vsync.management.members import Members
from vsync.management.own_node import OwnNode
from vsync.management.sightings import sight_all
from vsync.status.node import JoinPortRow, Sighting

__all__ = ["Lookout"]

CALM_S = 10.0  #: between two rounds while all nodes are members and answer
ALERT_S = 3.0  #: between two rounds otherwise
CONFIRM_S = 1.0  #: after a new view, and after a round that has seen something new


class Lookout:
    """Has a thread. It reports only what two rounds in one view have seen, because a node may just be starting."""

    def __init__(self, node: OwnNode, members: Members, local: LocalStore) -> None:
        self._node, self._members, self._local = node, members, local
        self._last_round: set[tuple[str, int, Sighting]] = set()  # own view, node, what was seen
        self._confirmed: set[tuple[str, int, Sighting]] = set()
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
            except NotConnected:
                return
            except RequestFailed:
                continue  # the ring's thread is busy

    def _look(self) -> float:
        """Make one round, and return the seconds until the next."""
        standing, stored = self._node.standing(), self._local.stored
        if stored is None:
            return CONFIRM_S
        seen = sight_all(standing.node_list.peers, stored)
        running_apart = [peer for peer in standing.absent if seen.get(peer) == "same"]
        for peer, state in self._members.ask(running_apart, "state").items():
            if not isinstance(state, RequestFailed):  # only a node in a primary view tells its state
                seen[peer] = "primary"
        this_round = {(standing.view, peer.node, sighting) for peer, sighting in seen.items()}
        self._confirmed, self._last_round = this_round & self._last_round, this_round
        if not standing.absent and all(sighting == "same" for sighting in seen.values()):
            return CALM_S
        return ALERT_S if self._confirmed == this_round else CONFIRM_S
