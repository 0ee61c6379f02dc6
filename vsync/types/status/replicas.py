"""Replicas and replicated states, as ``vsync groups``, ``vsync states`` and ``vsync check`` see them."""

from __future__ import annotations

from typing import NotRequired, TypedDict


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
    awaited: list[str]  #: always empty; scripts may read it
    snapshot: str | None  #: always ``None``; likewise


#: Why confirmed writes may be missing, for people.
LOSSES = {
    "disks_lost": "stored files are missing or corrupt, and no remaining copy is certain to be the newest",
    "overridden": "an operator has let a minority of the nodes continue",
    "not_binding": "the cluster was restored from a backup",
    "used": "an earlier release had a state of this name in snapshot files, and it has not been imported",
    "too_many_used": "an earlier release had more states in snapshot files than the nodes can remember",
}


class StateRow(TypedDict):
    """One name in a listing. Sizes are bytes."""

    name: str
    exists: bool  #: False while its first checkpoint is uploaded, or if it is only in snapshot files.
    kind: str  #: ``dictionary``, ``replica``, or empty for a state of 0.7.0.
    lost: str  #: A key of ``LOSSES``, or empty.
    owner: int | None
    group: int | None
    permissions: int | None
    generation: str
    version: int
    size: int  #: of the newest checkpoint
    log_size: int  #: of the writes since then
    limit: int
    checkpoints: int


class StatesStatus(TypedDict):
    """What one node knows about the states. It names none, because any user may read it."""

    count: int
    obstacle: str  #: Why this node serves no state, for people.
    doubt: str  #: A key of ``LOSSES`` if states may be missing altogether, or empty.
    lost: int  #: How many states wait for ``resume``.
    missing_blocks: int  #: How many blocks this node has yet to fetch.
    shortage: str  #: Why this node's disk should get no more data, for people.
    full_disks: str  #: Names the disks because of which writes are refused, for people.
    #: The settings because of which writes or new states are refused, with their values. 0.7.0 omits it.
    limits_reached: NotRequired[dict[str, int]]
