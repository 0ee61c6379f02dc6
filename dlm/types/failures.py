"""What programs are shown of node failures: what waits for them, and what an application has to recover."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from dlm.types.rows import Row, frozen_row


@frozen_row
class FailureInfo(Row):
    """A failed node, and the conditions that must be met before its locks are granted to other clients."""

    space: str  #: The affected lockspace, or ``"*"`` for all lockspaces.
    node: int  #: The ID of the failed node.
    incarnation: int  #: The incarnation (run) of the node that failed.
    position: int  #: The position, in the cluster-wide order, of the view that removed the node.
    #: The unmet conditions, from ``"fencing"`` (STONITH), ``"recovery"`` and ``"lock_delay"``.
    needs: tuple[str, ...]
    names: int | None  #: How many names are waiting for these conditions, or ``None`` if all names are.
    since_s: float  #: For how many seconds the queried node has known of the failure.

    _keys: ClassVar[Mapping[str, str]] = {"since_s": "since_us"}

    @classmethod
    def _from_row(cls, row: Mapping[str, Any]) -> FailureInfo:
        """Make one from a row of the node's reply."""
        return cls._read({**row, "needs": row["needs"].split(", ") if row["needs"] else ()})


@frozen_row
class Recovery(Row):
    """A node failure from which the application must recover, for example by replaying a journal.

    The failed node's locks are granted to other clients after the application calls :meth:`dlm.Client.recovered`.
    """

    space: str  #: The lockspace in which the failed node held locks.
    node: int  #: The ID of the failed node.
    incarnation: int  #: The incarnation (run) of the node that failed, or 0 if that is unknown.
    position: int  #: The position, in the cluster-wide order, of the view that removed the node.
    #: How many names are waiting for the recovery, or ``None`` if all names are, as after a crash of all nodes.
    names: int | None
    #: Whether it is certain that the failed node can no longer act under its locks. Do not start the recovery
    #: before this is true.
    ready: bool = True
