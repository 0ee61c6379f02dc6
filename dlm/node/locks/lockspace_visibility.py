"""What a client is shown of a lockspace that it may not open: nothing about its locks.

A request about one lockspace is refused as a whole (``LockspaceAccess.seen``). This module is for replies that
reach into others, as a chain of waits does.
"""

from __future__ import annotations

from dlm.node.locks.handles import Session
from dlm.table.lockspaces import Spaces
from dlm.types.status import DeadlockStep


def may_see(spaces: Spaces, client: Session | None, name: str) -> bool:
    """True if the client has this lockspace open, or may open it."""
    if client is None:
        return False
    space = spaces.get(name)
    return name in client.spaces or (space is not None and space.permits(client.who.uid, client.who.gid))


def may_see_group(spaces: Spaces, client: Session | None, group: str) -> bool:
    """False for the process group of a recipe in a closed lockspace: it is called ``dlm:SPACE:KIND:NAME``."""
    name = group.partition(":")[2]
    while name := name.rpartition(":")[0]:  # the lockspace's name may have colons, too
        if name in spaces.by_name and not may_see(spaces, client, name):
            return False
    return True


def history_begins(spaces: Spaces, client: Session, name: str) -> int:
    """Return the first position that the client may look at. Before, the name may have been another user's."""
    space = spaces.get(name)
    return 0 if space is None or client.who.uid == 0 else space.created


def hidden_wait() -> DeadlockStep:
    """Return the row that stands for a request in a closed lockspace. No real lockspace has an empty name."""
    return {"name": b"", "space": "", "node": 0, "session": 0, "pid": 0, "program": "", "mode": None, "asked": None}
