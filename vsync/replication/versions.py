"""Keeps a new kind of write away from members whose program does not know it."""

from __future__ import annotations

from vsync.errors import OutdatedMember
from vsync.replication.link import Link
from vsync.replication.peers import describe

__all__ = ["Versions"]

IDENTIFY_S = 5.0  #: a member that has not told its version so long after it joined counts as version 0


class Versions:
    """``own`` is the version of this member's program."""

    def __init__(self, link: Link, own: int) -> None:
        self.own = own
        self.common = 0  #: the lowest version in the view
        self._link = link
        self._joined_at = 0.0

    def update(self, joined_at: float | None = None) -> None:
        """The view or a member's status has changed."""
        self.common = min([self.own, *(peer.version for peer in self._link.peers.others())])
        if joined_at is not None:
            self._joined_at = joined_at

    def refusal(self, version: int, now: float) -> OutdatedMember | None:
        """Return the error for a write above the common version, or ``None`` while versions are still unknown."""
        link = self._link
        if not link.peers.all_identified() and not link.reached(self._joined_at + IDENTIFY_S, now):
            return None
        outdated = [peer.process for peer in link.peers.others() if peer.version < version]
        return OutdatedMember(
            f"nothing was written to {link.group.name!r}: the write needs version {version}, which is not running "
            f"at {describe(outdated or [link.group.me])}. Finish the deploy first"
        )
