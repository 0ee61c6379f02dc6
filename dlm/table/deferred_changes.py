"""Changes to all names, made name by name: at once where somebody may notice, later everywhere else.

If members fail or a lockspace is released, that concerns any number of names; but a turn of the ring's loop must
be short. So such an event becomes a *deferred change*. Each name carries the number of the last change that was
made to it. ``TableState.find`` makes the missing ones first, so nobody sees a difference. The others are made in
small steps, when there is time.

Names that nobody looks at may change in any order, and at different times at each member. The table is still the
same, because

* nothing is granted there. If somebody waits in a name, the change is made at once (``removing_members``); if
  somebody begins to wait later, ``find`` has made it before;
* so no fencing token is used, no effect comes out, and no cycle of waits is closed or opened;
* these events are not part of the rolling checksum or of the shared history: they have a list of their own;
* a name that loses its last lock is removed at once and never *vacant*: the order of vacant names is replicated.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from dlm.table.failures import LostMembers
from dlm.table.grants.lock import Effect
from dlm.table.members import Membership
from dlm.table.names.directory import DirectoryEntry, Placement

if TYPE_CHECKING:
    from dlm.table.state import TableState


class DeferredChange:
    """One change to all names that exist at its position."""

    __slots__ = ("at", "lost", "number")

    on_demand = False  #: made only to names that somebody looks at; it ends by itself

    def __init__(self, table: TableState) -> None:
        table.change_number += 1
        self.number = table.change_number
        self.at = table.applied, table.now  #: position and local time
        self.lost: LostMembers = {}  #: members that failed, whose locks are noted for ``dlm.table.failures``

    def apply_to(self, table: TableState, key: bytes, entry: DirectoryEntry) -> bool:
        """Make the change to one name of the table. Return False if the name is removed."""
        if self.lost:
            table.failures.note_affected(key, entry, self.lost)
        history = table.history
        history.change = self.at
        stays = self.alter(key, entry)
        if not stays:
            if entry.placement is Placement.SHARED and entry.resource is not None:
                table.waits.remove_resource(entry.resource)
            history.freed(key, table.drop(key))
        history.change = None
        return stays

    def alter(self, key: bytes, entry: DirectoryEntry) -> bool:
        """Change one entry and nothing else. Return False if the name is to be removed."""
        raise NotImplementedError


class MembersRemoved(DeferredChange):
    """Nodes are no longer members: their locks are dropped, and the names that were private to them."""

    __slots__ = ("dead",)

    def __init__(self, table: TableState, members: Iterable[Membership]) -> None:
        super().__init__(table)
        self.dead = frozenset(member.node for member in members)
        self.lost = table.failures.take_lost()

    def alter(self, key: bytes, entry: DirectoryEntry) -> bool:
        """See ``DeferredChange``. A handover of a removed master never comes here: it ended at once."""
        if entry.placement is not Placement.SHARED:
            return entry.placement is Placement.HANDOVER or entry.owner not in self.dead
        resource = entry.resource
        assert resource is not None
        if not any(who[0] in self.dead for who in resource.locks):
            return True
        effects: list[Effect] = []
        resource.remove_nodes(self.dead, effects)
        assert not effects, "somebody waited here"
        return bool(resource.locks)
