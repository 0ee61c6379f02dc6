"""A record of when a node could have granted a lock in secret. It reads options, but no watermark.

A moment is given as the highest fencing token so far. A private name reserves its tokens long before a grant, so
a time would not say which locks are affected.
"""

from __future__ import annotations

from collections import defaultdict

from dlm.table.lockspace_options import Options
from tests.lab.locks.programs.door import Door
from tests.lab.locks.programs.incidents import NEVER
from vsync.types.views import NO_RING


class LockspaceRecord:
    """The lockspaces of one run, by name."""

    def __init__(self) -> None:
        self.options: dict[str, Options] = {}
        self.changed: defaultdict[str, int] = defaultdict(lambda: NEVER)  #: The time of the last change of options.
        #: A lock with this token or a lower one may have existed while its lockspace did not settle.
        self.maybe_unsettled: defaultdict[str, int] = defaultdict(int)
        #: The same, but certainly: all members of a view had those options.
        self.unsettled: defaultdict[str, int] = defaultdict(int)
        self._position = NO_RING, 0
        self._changed_at: dict[str, int] = {}  #: The last position with a change. Two may cancel out in a turn.

    def look(self, door: Door) -> None:
        """A node has ended a turn."""
        replica, cluster = door.locker.replica, door.node.cluster
        table, view = replica.table, replica.primary
        if not replica.complete or replica.backlog.busy or view is None or replica.provisional.state is not None:
            return
        token = table.ring.seq << 32 | table.last_fence
        if replica.open and replica.replay_log.stable >= max(table.spaces.last_change, 1):
            for space in table.spaces:
                if not space.options.settles:
                    self.unsettled[space.name] = max(self.unsettled[space.name], token)
        if (table.ring, table.applied) <= self._position:
            return
        self._position = table.ring, table.applied
        before, self.options = self.options, {space.name: space.options for space in table.spaces}
        for space in table.spaces:
            name, options, position = space.name, space.options, table.spaces.changed_at(space.prefix)
            is_new_change = position > self._changed_at.get(name, position)
            self._changed_at[name] = max(position, self._changed_at.get(name, 0))
            if before.get(name, options) != options or (name in before and is_new_change):
                self.changed[name] = cluster.scheduler.now
            if not (options.settles and before.get(name, options).settles):
                self.maybe_unsettled[name] = token
