"""Warns while the value blocks of the held locks, written in full, would not fit into this daemon's memory limit.

No write of a value block is refused (docs/limits.md), so the warning must come while the blocks are still empty.
It rests on the table's counters, not on the measured memory: that includes the blocks which are already written,
and it seldom falls after a release.

A name has one block however many locks it has. Every node stores the block of a shared name, whichever node's
clients hold it, but only the master stores that of a private name. The history has no blocks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from dlm.node.locks.handles import Sessions
from dlm.replication.replica import Replica
from dlm.table.names.directory import SHARED
from vsync.status.locks import ServiceFinding

CODE = "values_exceed_memory"
TOO_LARGE = "dlm.values_exceed_memory"
DAEMON_BYTES = 72 << 20  #: a daemon without locks, with a full flight recorder and messages in flight
ENTRY_BYTES = 250  #: of any name, at every node (docs/performance.md)
CONTENTS_BYTES = 1000  #: of the locks of a name, where they are stored
OVERHEAD = 1.1  #: freed messages leave gaps between the blocks, and the node's own locks have handles
NEGLIGIBLE = 100  #: blocks that need at most this part of the limit are not the cause of a shortage
RELIEF = 0.9  #: an episode lasts until the blocks need less than this share of the room, so the log does not flap
_REMEDY = (
    "raise the memory limit of this daemon's container or unit, release locks, or use a lockspace with a smaller "
    "value_limit (docs/limits.md)"
)


class ValueMemory:
    """The warning of one node."""

    def __init__(self, replica: Replica, sessions: Sessions) -> None:
        self._replica, self._sessions = replica, sessions
        self._limit = 0
        self._is_logged = False

    def check(self, limit: int) -> None:
        """Log the start of an episode. ``limit`` is this daemon's, in bytes; 0 if it has none."""
        self._limit = limit
        if not self._is_logged and (cause := self._cause()):
            self._is_logged = True
            self._replica.host.event(TOO_LARGE, what=f"{cause}; {_REMEDY}")
        elif self._is_logged and not self._cause(RELIEF):
            self._is_logged = False

    def findings(self) -> list[ServiceFinding]:
        """Return a warning for ``vsync check``."""
        if not (cause := self._cause()):
            return []
        return [{"level": "warning", "code": CODE, "cause": cause, "check": "locks", "remedy": _REMEDY}]

    def _cause(self, share: float = 1.0) -> str:
        """Return what is wrong if the names with full blocks need more than this share of the room for them."""
        if not self._limit:
            return ""
        table = self._replica.table
        rest = DAEMON_BYTES + ENTRY_BYTES * len(table.names)
        room = share * max(self._limit - rest, self._limit // NEGLIGIBLE)
        # The first estimate is too high, but usually spares the scan of the vacant names.
        if self._needed(()) <= room or (needed := self._needed(table.vacant)) <= room:
            return ""
        return (
            f"this daemon would need about {-(-(rest + needed) >> 20)} MiB if the value blocks of all held locks "
            f"were written in full, but its memory limit is {self._limit >> 20} MiB"
        )

    def _needed(self, vacant: Iterable[bytes]) -> int:
        """Return the bytes of the names whose locks this node stores, with full blocks."""
        table = self._replica.table
        shared = Counter({space: masters.get(0, 0) for space, masters in table.spaces.masters.items()})
        private = Counter({space: masters.get(table.me, 0) for space, masters in table.spaces.masters.items()})
        shared["default"] = table.placements[SHARED] - shared.total()
        private["default"] = table.mastered - private.total()
        shared.subtract(key[: key.index(0)].decode() or "default" for key in vacant)
        # The private names include those that were released in the last seconds, which have no block. But each
        # one that is held has a lock of this node, and that is charged with a full block.
        charged = self._sessions.counts.size + self._sessions.orphans.size
        return int(OVERHEAD * (self._bytes(shared) + min(self._bytes(private), charged)))

    def _bytes(self, names: Counter[str]) -> int:
        """A released lockspace may still have names, which are about to be removed."""
        spaces = self._replica.table.spaces.by_name
        return sum(
            count * (CONTENTS_BYTES + spaces[name].value_limit) for name, count in names.items() if name in spaces
        )
