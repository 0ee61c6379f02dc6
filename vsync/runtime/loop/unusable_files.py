"""Deletes the files that this process has set aside, once the node has a complete copy again.

Files of earlier processes stay, because nothing says since when they are out of use. Those of a previous node
are an exception, because their names have their cluster and their lineage.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from vsync.core.core import Core
from vsync.helpers.logs import get_logger
from vsync.runtime.storage.set_aside import delete_database, former_files
from vsync.store.copies import EMPTY

if TYPE_CHECKING:
    from vsync.runtime.storage.store_file import StoreFile

_log = get_logger("vsync.node")


class _Waiting(NamedTuple):
    path: Path
    store: str
    ring: int  #: the number of the last primary one in which the node has used the file
    cluster_id: int | None = None  #: Only for that of a previous node. ``ring`` is then its lineage.


class UnusableFiles:
    """Create it before the core starts. ``files`` are those of the stores, by name."""

    def __init__(self, core: Core, files: Mapping[str, StoreFile]) -> None:
        self._core = core
        self._waiting = [
            _Waiting(file.set_aside_at_start, store, self._last_ring(file))
            for store, file in files.items()
            if file.set_aside_at_start
        ]
        if "states" in files:
            with contextlib.suppress(OSError):  # the files then stay
                found = former_files(files["states"].directory)
                self._waiting += [
                    _Waiting(path, store, ring, cluster) for path, store, cluster, ring in found if store in files
                ]

    def _last_ring(self, file: StoreFile) -> int:
        """The node may have been in rings after a loss, while its failing disk kept the copy from before it."""
        ring = self._core.engine.record.last_primary.seq
        return min(ring, file.stamp_at_start.view.seq) if file.stamp_at_start else ring

    def add(self, store: str, path: Path, now: int) -> None:
        """The running node has set a file aside, and the core knows which blocks the new one lacks."""
        self._waiting.append(_Waiting(path, store, (self._core.stores[store].stored or EMPTY).view.seq))
        self.review()

    def review(self) -> None:
        """Call it after each write of a store."""
        for each in [each for each in self._waiting if self._is_replaced(each)]:
            self._waiting.remove(each)
            # Deleting a large file takes longer than the ring can wait.
            threading.Thread(target=_delete, args=[each.path], name="vsync-delete", daemon=True).start()

    def _is_replaced(self, file: _Waiting) -> bool:
        """A previous node may have been in another cluster, or on the other side of an override."""
        own = self._core.engine.record.cluster_id, self._core.states.log.catalog.whole_since
        is_foreign = file.cluster_id is not None and (file.cluster_id, file.ring) != own
        return not is_foreign and self._core.has_replaced(file.store, file.ring)


def _delete(path: Path) -> None:
    try:
        delete_database(path)
    except OSError as error:
        _log.error("write_failed", path=str(path), error=str(error))
    else:
        _log.info("copy_deleted", path=str(path))
