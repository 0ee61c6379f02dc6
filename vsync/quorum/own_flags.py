"""The flags that a node adds to its votes in the commit token: its history, and an operator's decisions."""

from __future__ import annotations

from dataclasses import dataclass

from vsync.quorum.policy import MemberFlags
from vsync.types.views import Member


@dataclass(slots=True)
class OwnFlags:
    """What this process tells the quorum rules about itself."""

    waiting: bool = True  #: it has not been in a primary view since it started (``wait_for_all``)
    #: An operator allows these members to vote, although they have not been in a primary view.
    bootstrap: frozenset[Member] = frozenset()
    override: bool = False  #: an operator has declared the next view primary, regardless of the votes
    override_kept: bool = False  #: the override of the last view continues through a change of the node list

    def for_ring(self, members: frozenset[Member] | None) -> MemberFlags:
        """Return the flags for a ring of ``members``, which is ``None`` if no ring is being formed."""
        flags = MemberFlags.WAITING if self.waiting else MemberFlags(0)
        # A bootstrap applies only to the processes that the operator saw. Another process may have been in a
        # primary view and then lost its disk, and a paused node may act on the command long after it was given.
        if members is not None and members <= self.bootstrap:
            flags |= MemberFlags.BOOTSTRAP
        if self.override or self.override_kept:
            flags |= MemberFlags.OVERRIDE
        return flags if self.override_kept else flags | MemberFlags.STARTS_OVER

    def view_installed(self, is_primary: bool) -> None:
        """Forget the operator's decisions, because each applies to one view only."""
        self.bootstrap, self.override, self.override_kept = frozenset(), False, False
        if is_primary:
            self.waiting = False
