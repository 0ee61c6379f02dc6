"""Reads the state record of a managed node without starting it."""

from __future__ import annotations

from pathlib import Path

from vsync.errors import StateDirectoryError
from vsync.keystore.folder import StoredNode
from vsync.ring.state_record import StateRecord
from vsync.runtime.state_directory import StateReader

__all__ = ["record_of"]


def record_of(state_dir: Path, stored: StoredNode) -> StateRecord:
    """A damaged record counts as empty, because a command may be about to replace it. A start refuses it."""
    try:
        data = StateReader(state_dir, stored.cluster, stored.node).read_record()
        return StateRecord(0) if data is None else StateRecord.decode(data)
    except (StateDirectoryError, ValueError):
        return StateRecord(0)
