"""The status of a store (``vsync.store``)."""

from __future__ import annotations

from typing import TypedDict

STALLED_US = 2_000_000  #: An older write shows that the disk is slow or hangs.


class StoreStatus(TypedDict):
    """What one node knows about the copies of a store."""

    rows: int
    has_disk: bool  #: False without a state directory.
    has_copy: bool  #: False on a new or lost disk, until it has got the rows of the others.
    writing_us: int  #: The age of this node's unfinished write, or 0.
    problem: str  #: Why that write has failed, or else why the disk should get no more data.
    waited_us: int  #: The age of the oldest change that no quorum has stored, or 0.
    lagging: list[int]  #: The members that have not stored it.
    former_release: list[int]  #: Nodes that ran 0.6.0 when last seen. Nothing is guaranteed while there are any.
    without_disks: list[int]  #: The members without a state directory, if they have half of the votes or more.
    waits_for_copies: bool  #: The state is lost, and the members have too few copies to continue.
