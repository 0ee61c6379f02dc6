"""What programs and operators are told about a state (``docs/ipc.md``)."""

from __future__ import annotations

from typing import Any

from vsync.services.states.messages import Place
from vsync.services.states.state import LOG, State
from vsync.types.status.replicas import StateRow
from vsync.types.views import RingId

BLOCKS_AT_ONCE = 4096  #: keys in one reply


def plan(state: State, index: int | None, avoid: bytes, writer: bytes) -> dict[str, Any]:
    """Return what a copy with the entries up to ``index`` must load and read to be up to date.

    It gets a checkpoint if the log no longer reaches back that far. ``avoid`` is one that it could not load.
    """
    found: dict[str, Any] = {"written": state.writers.get(writer), "forgotten": state.forgotten}
    if index is None or not state.checkpoints[0].base <= index <= state.index:
        checkpoint = state.checkpoints[0 if avoid == state.checkpoints[-1].upload else -1]
        index = checkpoint.base
        found["checkpoint"] = {
            "id": checkpoint.upload, "base": index, "pieces": state.keys_of(checkpoint.upload),
            "extra": checkpoint.extra, "has_older": checkpoint is not state.checkpoints[0],
        }  # fmt: skip
    keys = state.keys_of(LOG, index) if index < state.index else []
    is_all = len(keys) <= BLOCKS_AT_ONCE
    tail = state.tail if is_all and index < state.index else b""
    return found | {"blocks": keys[:BLOCKS_AT_ONCE], "tail": tail, "last": not is_all}


def generation_text(generation: Place) -> str:
    """Return a generation as programs show it."""
    return f"{RingId(*generation[:2])}:{generation[2]}"


def listed(name: str, state: State | None, lost: str, limit: int) -> StateRow:
    """Return the row of a listing. A name without a state has only been used by 0.6.0."""
    return {
        "name": name,
        "exists": state is not None and state.exists,
        "lost": lost,
        "owner": None if state is None else state.access.uid,
        "group": None if state is None else state.access.gid,
        "permissions": None if state is None else state.access.permissions,
        "generation": generation_text(state.generation) if state is not None and state.exists else "",
        "version": 0 if state is None else state.version,
        "size": 0 if state is None else state.size,
        "log_size": 0 if state is None else state.unsaved,
        "limit": limit,
        "checkpoints": 0 if state is None else len(state.checkpoints),
    }
