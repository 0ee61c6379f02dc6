"""Which file a backup may replace. A periodic job must never replace the only good copy by a worse one.

The new backup must be complete and confirmed. The file must be such a backup too, of the same cluster, and the
cluster must have had no loss since, whether accepted or not. A restored or newly founded cluster has a new id.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from vsync.backup.file import SavedBackup, open_backup
from vsync.backup.node_copy import NodeCopy
from vsync.cluster.keystore.backup import Backup
from vsync.errors import ConfigError

_REMEDY = "move it away, or choose a different file"


class Target:
    """The place of a new backup. An empty file counts as none. Raises ``ConfigError`` and ``OSError``."""

    def __init__(self, path: str | os.PathLike[str], may_replace: bool) -> None:
        self.path = Path(os.path.realpath(path))
        if os.path.exists(path) and not os.path.isfile(path):  # replacing /dev/null would break the host
            raise ConfigError(f"{os.fspath(path)} exists and is not a backup; choose a different file")
        self._found = self._identity()
        self._earlier: SavedBackup | None = None
        if self._found is None:
            return
        if not may_replace:
            raise ConfigError(f"{self.path} exists; {_REMEDY}")
        try:
            with open_backup(self.path) as earlier:
                stores = {name: store._replace(rows={}) for name, store in earlier.stores.items()}
                self._earlier = replace(earlier, stores=stores)
        except ConfigError:
            raise ConfigError(f"{self.path} exists and is not a backup that can be restored; {_REMEDY}") from None

    def check(self, node: NodeCopy, managed: Backup | None, stores: Collection[str], missing: list[str]) -> None:
        """Refuse unless a backup with these parts may take the place now."""
        if self._identity() != self._found:
            raise ConfigError(f"{self.path} has changed in the meantime; repeat the command")
        if self._earlier is None:
            return
        if node.own_copy:
            cause = f"this node can save only its own copy ({node.own_copy})"
            raise ConfigError(f"{self.path} may have data that would be lost, because {cause}; choose a new file")
        if missing:
            lacks = f"the new backup lacks {'; '.join(missing)}"
            raise ConfigError(f"{self.path} was kept, because {lacks}; choose a new file to save the rest")
        if why := _why_precious(self._earlier, node, managed, stores):
            raise ConfigError(f"{self.path} {why}; {_REMEDY}")

    def _identity(self) -> tuple[int, int, int] | None:
        try:
            found = self.path.stat()
        except FileNotFoundError:
            return None
        return (
            (found.st_ino, found.st_size, found.st_mtime_ns) if found.st_size or not self.path.is_file() else None
        )


def _why_precious(earlier: SavedBackup, node: NodeCopy, managed: Backup | None, stores: Collection[str]) -> str:
    """The certificate identifies the cluster of a format without an id."""
    if earlier.managed is not None and (managed is None or managed.node_pem != earlier.managed.node_pem):
        return "is a backup of a different cluster, possibly its only one"
    if earlier.cluster not in ("", node.cluster):
        return "is a backup of a different cluster, or from before a restore, and may be the only copy of its data"
    if earlier.stores and node.last_loss > earlier.ring:
        return "is from before a loss or a restore, and may be the only copy of some data"
    if earlier.own_copy or any(store.gaps for store in earlier.stores.values()):
        return "is a partial backup or a node's own copy, and may be the only copy of some data"
    if lacking := [name for name in earlier.stores if name not in stores]:
        return f"has the {' and the '.join(lacking)}, which this daemon cannot supply"
    return ""
