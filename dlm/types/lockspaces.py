"""What programs are shown of a lockspace."""

from __future__ import annotations

from typing import Any

from dlm.types.rows import Row, frozen_row


@frozen_row
class SpaceInfo(Row):
    """A description of one lockspace. ``docs/lockspaces.md`` explains the options."""

    name: str  #: The name of the lockspace.
    uid: int  #: The ID of the user that owns the lockspace.
    gid: int  #: The ID of the group that owns the lockspace.
    permissions: int  #: Permission bits, as for a file. Opening the lockspace requires read and write access.
    value_limit: int  #: The maximum length of a value block, in bytes.
    created: int  #: The position in the cluster-wide order at which the lockspace was created.
    closing: bool  #: Whether the lockspace is being released.
    #: How many names have locks, as far as the queried node knows. The count may include names whose last lock has
    #: just been released.
    names: int = 0
    #: When a program learns of a grant. ``"delivery"`` means as soon as its own node has decided, and ``"stable"``
    #: means when all members have received the request.
    answer: str = "delivery"
    lock_delay_ms: int = 0  #: The delay before a failed node's locks are granted again, in milliseconds.
    fencing: bool = False  #: Whether a failed node must be fenced (powered off) before its locks are granted again.
    #: Whether an application must confirm recovery before a failed node's locks are granted again.
    recovery: bool = False

    def to_json(self) -> dict[str, Any]:
        """Return this record as a JSON-serializable dictionary, with the permissions as an octal string."""
        return {**Row.to_json(self), "permissions": f"{self.permissions:04o}"}
