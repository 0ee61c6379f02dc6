"""A directory in which workers without stable names share the snapshots of a state. Each locks the newest free one.

The snapshots are called ``NAME-DIGEST.NUMBER.snapshot``, and have the companions that ``file`` describes. Nothing
else is read, so other states and the program's own files may be in the same directory.

The choice is only a guess. Whether a file continues is decided by the nodes' record, as for any other file.
"""

from __future__ import annotations

import hashlib
import os
import re
from itertools import count
from typing import Any

from vsync.errors import SnapshotError
from vsync.replication.messages import place_of
from vsync.replication.snapshot.disk import Disk
from vsync.replication.snapshot.file import Condition, Contents, SnapshotFile

Taken = tuple[SnapshotFile, Contents]


class SnapshotDirectory:
    """The methods block, and raise ``SnapshotError``. The caller closes the files that they return."""

    def __init__(self, disk: Disk, path: str, name: str) -> None:
        self.has_copies = False  #: some file has a state, although another worker may have locked it
        self._disk, self._path, self._name = disk, disk.resolve(path), name
        # The digest separates names that differ only in case, in special characters, or near their end.
        digest = hashlib.sha256(name.encode(errors="surrogatepass")).hexdigest()[:12]
        self._stem = f"{re.sub(r'[^A-Za-z0-9_]', '_', name)[:64]}-{digest}"
        self._corrupt: set[tuple[str, int]] = set()  #: paths with the time of their last change

    def take(self) -> Taken:
        """Lock the newest free file. If none has a state, lock the first free one, which may be new."""
        taken, numbers = self.take_newer(""), count(1)
        while taken is None:
            taken = self._try(os.path.join(self._path, f"{self._stem}.{next(numbers)}.snapshot"))
        return taken

    def take_newer(self, own: str) -> Taken | None:
        """Lock the newest free file, if it is newer than the one with the path ``own``."""
        changed = self._list()
        ranks = self._ranks(changed)
        self.has_copies = bool(ranks)
        for path in sorted(ranks, key=ranks.__getitem__, reverse=True):
            if ranks[path] <= ranks.get(own, ()):
                break
            if (taken := self._try(path)) is not None:
                if taken[1].position is not None:
                    return taken
                taken[0].close()
                self._corrupt.add((path, changed[path]))
        return None

    def _try(self, path: str) -> Taken | None:
        file = SnapshotFile(self._disk, path, self._name)
        return None if (contents := file.open_if_free()) is None else (file, contents)

    def _list(self) -> dict[str, int]:
        """Return the paths of this state's snapshots, with the time of their last change."""
        is_own = re.compile(rf"{self._stem}\.[1-9][0-9]*\.snapshot").fullmatch
        try:
            return self._disk.list_files(self._path, is_own)
        except OSError as error:
            raise SnapshotError(
                f"the snapshot directory {self._path!r} of {self._name!r} cannot be read: {error.strerror or error}"
            ) from error

    def _ranks(self, changed: dict[str, int]) -> dict[str, tuple[Any, ...]]:
        """Rank the files that have a state. The newest one has the highest rank.

        Within a generation, the position decides, because an older copy may be saved later. Positions from another
        cluster or from restored nodes cannot be compared, so the generation that was stored last comes first.
        """
        heads = {
            path: (head.position, head.condition is Condition.GOOD, (head.cluster, head.position.generation))
            for path in sorted(changed)
            if (path, changed[path]) not in self._corrupt
            and (head := SnapshotFile(self._disk, path, self._name).peek()).position is not None
        }
        stored_at: dict[tuple[str, str], int] = {}
        for path, (_, _, generation) in heads.items():
            stored_at[generation] = max(stored_at.get(generation, 0), changed[path])
        return {
            path: (stored_at[generation], position.epoch, position.length, is_good, place_of(position.seen))
            for path, (position, is_good, generation) in heads.items()
        }
