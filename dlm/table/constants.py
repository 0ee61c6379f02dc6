"""Constants that all members must share. With different values, two nodes can grant the same lock.

Each member computes the table from the same messages, and no message says which values its sender has. A cluster is
upgraded node by node, so nodes of two releases share a ring. To change a value, either let an ordered message bring
the new one once all members know it, or raise the lock service's ``rule_version`` (``vsync.service``): then old and
new nodes form no ring, and users must stop the whole cluster to upgrade it.

Read them as ``constants.NAME`` at each use, so that the simulator can shrink them for all nodes of a run.
"""

from __future__ import annotations

__all__ = [
    "DEMOTE_AFTER", "FENCE_BLOCK", "FIRST_BLOCK", "MARK_EVERY", "MAX_PER_USER", "MAX_SPACES", "OPERATION_BLOCK",
    "VACANT_KEPT",
]  # fmt: skip

#: Operations of one node in a row that make a shared name private again. A node with a smaller value would grant
#: locks on its own while the others still grant them through the ring.
DEMOTE_AFTER = 8

#: Shared names without locks that are remembered. The next lock makes a forgotten name private, so a node that
#: forgets earlier would see a master where the others see a shared name.
VACANT_KEPT = 1024

#: Fencing tokens that are reserved for a master at once, at most. Every member counts them, so with another value a
#: token would be given twice, or fall.
FENCE_BLOCK = 4096

#: The block of a name that becomes private. Most names are locked once or twice, and a view has 2^31 tokens.
FIRST_BLOCK = 24

#: The block for an ordered operation on a private name. It needs one token at most, now or later.
OPERATION_BLOCK = 2

#: Positions from one mark to the next (``dlm.table.checksum``). A member without a mark where the others have one
#: counts as diverged, and loses its locks.
MARK_EVERY = 1024

#: Lockspaces of a cluster; they are part of every member's state. Each member decides whether one more is created,
#: so with another value it would exist at some members only.
MAX_SPACES = 1000

#: Lockspaces of one user other than root, so that nobody takes them all. It decides a creation, too.
MAX_PER_USER = 100
