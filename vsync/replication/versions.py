"""Keeps a new kind of write, and a state that contains one, away from members whose program does not know it.

A writer refuses a write while it sees an older member. That cannot cover members that are absent, so each copy also
records the highest version among its writes. No member ever has a copy above its own version: it stops before it
would load such a state or apply such a write. It therefore cannot send, save or resume one either.

Versions have their own messages: ANNOUNCE before a batch, and REQUIRES before a transfer.
"""

from __future__ import annotations

from vsync.errors import OutdatedMember
from vsync.replication.link import Link
from vsync.replication.peers import Peer, describe

IDENTIFY_S = 5.0  #: a member that has not told its version so long after it joined counts as version 0


class Versions:
    """``own`` is the version of this member's program."""

    def __init__(self, link: Link, own: int) -> None:
        self.own = own
        self.common = 0  #: the lowest version in the view
        self.of_state = 0  #: the highest version among the writes in this member's copy; never above ``own``
        self._link = link
        self._joined_at = 0.0

    def update(self, joined_at: float | None = None) -> None:
        """The view or a member's status has changed."""
        self.common = min([self.own, *(peer.version for peer in self._link.peers.others())])
        if joined_at is not None:
            self._joined_at = joined_at

    def require(self, version: int) -> None:
        """Raise ``OutdatedMember`` if this member must not have a state of this version."""
        if version > self.own:
            raise OutdatedMember(self.too_old(self.own, version))

    def too_old(self, program: int, state: int) -> str:
        """Return why a program is refused, for people."""
        return (
            f"the state of {self._link.group.name!r} contains writes of version {state}, so a program of version "
            f"{program} cannot be a member. Run version {state} or later"
        )

    def permits(self, version: int) -> bool:
        """True if a write of this version may be sent.

        An older member that is going to be refused does not hold up writes that the state already requires.
        """
        return version <= max(self.common, self.of_state)

    def refusal(self, version: int, now: float) -> OutdatedMember | None:
        """Return the error for a write that is not permitted, or ``None`` while versions are still unknown."""
        link = self._link
        if not link.peers.all_identified() and not link.reached(self._joined_at + IDENTIFY_S, now):
            return None
        outdated = [peer.process for peer in self._older_than(version)]
        return OutdatedMember(
            f"nothing was written to {link.group.name!r}: the write needs version {version}, which is not running "
            f"at {describe(outdated or [link.group.me])}. Finish the deploy first"
        )

    def _older_than(self, version: int) -> list[Peer]:
        return [peer for peer in self._link.peers.others() if peer.version < version]
