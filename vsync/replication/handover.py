"""A member leaves when one that stays has confirmed that it has the state, or when it is the last one.

It announces in its STATUS that it is closing. Every current member that is not closing itself answers with KEEP
when it has applied all earlier writes. A joiner does so after its transfer, which the closing member still serves.
Members that close together therefore never rely on each other.
"""

from __future__ import annotations

from functools import partial

from vsync.replication.copy import Copy
from vsync.replication.link import Link
from vsync.replication.messages import KEEP, Status
from vsync.replication.peers import Peer

__all__ = ["Handover"]


class Handover:
    """Both sides of the protocol."""

    def __init__(self, link: Link, copy: Copy) -> None:
        self.unanswered: list[bytes] = []  #: names of members that have announced their close in this round
        self._link, self._copy = link, copy
        self._confirmed = False

    def on_status(self, status: Status) -> None:
        """Note a member that is closing."""
        if status.closing and status.name not in self.unanswered:
            self.unanswered.append(status.name)
        if status.finished:
            self._copy.writers.forget(status.name)

    def answer(self) -> None:
        """Confirm the state to those that are closing. Only for a current member that stays."""
        while self.unanswered:
            self._copy.applier.add(partial(self._link.send, KEEP, self.unanswered.pop()))

    def on_keep(self, sender: Peer, name: bytes) -> None:
        """Take a confirmation."""
        self._confirmed |= name == self._link.name and not sender.closing

    def result(self, lost: bool) -> bool | None:
        """Return whether this closing member has handed the state over, or ``None`` while it must stay."""
        link, view = self._link, self._link.view
        if self._confirmed or not self._copy.generation:
            return True
        without_quorum = view is not None and not view.transitional and not view.primary
        if lost or without_quorum or not link.connected:
            return False
        own = link.peers.get(link.peers.me)
        if not link.in_primary or own is None or not own.closing:
            return None
        staying = [peer for peer in link.peers.others() if not peer.closing]
        if not staying:
            return False
        # A legacy member sends no KEEP, and may be closing unannounced. Trust it only if all have the state.
        return all(peer.legacy and peer.has_state for peer in staying) or None
