"""Sets the databases of a node aside before another node takes its directory.

Nobody has decided against their data, and a removed node may have the best copy, as after an override. Their names
get their cluster's id and their lineage (``vsync.store.lineage``). If the next node finds the same ones, no loss
has happened in between, so it deletes them once it has a complete copy.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

from vsync.helpers.files import exists, sync_directory
from vsync.runtime.storage import database
from vsync.runtime.storage.database import FAILURES, FORMAT, HEAD, Head, checksum
from vsync.runtime.storage.set_aside import UNUSABLE, former_kind, set_aside
from vsync.services.states.catalog import GLOBAL, Catalog


def keep_databases(directory: Path, cluster_id_of: Callable[[str, int], int]) -> None:
    """The node must not run. Only files without data keep their names. Raises ``OSError``.

    ``cluster_id_of`` gets the name of the cluster and the id of the node, and returns 0 if it does not know.
    """
    facts, states = directory / "facts.db", directory / "states.db"
    head, lineage = Head.decode(_row(states, HEAD)), _lineage(states)
    cluster_id = cluster_id_of(head.cluster, head.node) if head else 0
    kind = former_kind(cluster_id, lineage) if cluster_id and lineage else UNUSABLE
    for path in (facts, states):  # in this order, so that a repetition finds the lineage again
        source = path if exists(path) else path.with_suffix(".db.new")  # a crash has interrupted its rewriting
        if exists(source) and not _is_unused(source):
            set_aside(path, source, kind)
            sync_directory(directory)


def _lineage(states: Path) -> int:
    """Return 0 if it is unknown."""
    with contextlib.suppress(ValueError, TypeError):
        if row := _row(states, GLOBAL):
            return int(Catalog({GLOBAL: row}).whole_since)
    return 0


def _is_unused(path: Path) -> bool:
    """True if the file is empty, or has never had the copy of a view, as after an interrupted restore."""
    head = Head.decode(_row(path, HEAD))
    if head is None or head.version != FORMAT:
        return False
    with contextlib.suppress(FileNotFoundError):  # SQLite may have dropped a corrupt log
        if head.number < int.from_bytes(path.with_suffix(".written").read_bytes()):
            return False
    return head.stamp is None or not head.stamp.view.seq or _is_empty(path, head)


def _is_empty(path: Path, head: Head) -> bool:
    """Every store begins with one row. The checksum in the head proves that no other one is missing."""
    with contextlib.suppress(TypeError, *FAILURES), contextlib.closing(database.connect(path)) as db:
        rows = db.execute("SELECT key, value FROM rows WHERE key != ? LIMIT 2", (HEAD,)).fetchall()
        return len(rows) == 1 and head.total == checksum(*rows[0])
    return False


def _row(path: Path, key: bytes) -> bytes | None:
    if exists(path):
        with contextlib.suppress(*FAILURES), contextlib.closing(database.connect(path)) as db:
            for (value,) in db.execute("SELECT value FROM rows WHERE key = ?", (key,)).fetchall():
                return value if type(value) is bytes else None
    return None
