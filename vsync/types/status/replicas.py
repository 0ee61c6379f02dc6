"""A replica, as ``vsync groups`` and ``vsync check`` see it."""

from __future__ import annotations

from typing import TypedDict


class ReplicaRow(TypedDict):
    """``None`` stands for what is unknown. The counts are of log entries: batches of writes, and verdicts."""

    group: str
    node: int
    session: int
    name: str
    pid: int
    state: str  #: the replica's own word, "no answer" or "unknown"
    version: int | None  #: of the program
    generation: str | None
    applied: int | None
    behind: int | None  #: compared with the newest copy that has reported; an upper bound if there is no answer
    awaited: list[str]  #: the names of absent nodes that may have the state
    snapshot: str | None  #: what became of its snapshot file at its start, such as "continued" or "outdated"
