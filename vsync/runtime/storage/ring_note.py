"""The last ring number of a node without a state directory, for as long as it is ahead of the clock.

Such a node begins its ring numbers with the clock, one number for each second. Views can come faster than that. If
all nodes restarted then, they would use ring numbers again, and fencing tokens would fall. So the node leaves a
note in the directory for temporary files. A note is only a help: a node runs without one, too.
"""

from __future__ import annotations

import hashlib
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from vsync.helpers.clock import first_ring_seq
from vsync.types.views import ClusterConfig

MOST_AHEAD = 30 * 86_400  #: a number that is further ahead of the clock is not believed


class RingNote:
    """The note of one node. Notes that the clock has passed, of any node, are removed when it is made."""

    def __init__(self, config: ClusterConfig) -> None:
        self._name = hashlib.blake2b(repr((config.cluster, config.node)).encode(), digest_size=8).hexdigest()
        self._path: Path | None = None
        self._noted = 0
        with suppress(OSError):
            self._read(_private_folder())

    def start_seq(self) -> int:
        """Return the number above which this node's rings begin."""
        return max(first_ring_seq(), self._noted)

    def write(self, ring_seq: int) -> None:
        """The node commits to a ring with this number."""
        if ring_seq <= self.start_seq():
            return
        self._noted = ring_seq
        with suppress(OSError):
            former, path = self._path, _private_folder() / f"{self._name}.{ring_seq}"
            path.touch()  # the name says it all, so a crash cannot leave half of a note
            self._path = path
            if former is not None:
                former.unlink()

    def _read(self, folder: Path) -> None:
        clock = first_ring_seq()
        for path in folder.iterdir():
            name, _, number = path.name.partition(".")
            if not number.isdecimal() or not clock < int(number) <= clock + MOST_AHEAD:
                with suppress(OSError):
                    path.unlink()
            elif name == self._name:
                self._noted = max(self._noted, int(number))


def _private_folder() -> Path:
    """Return the folder of this user's notes. Raises ``OSError`` if another user could write there."""
    folder = Path(tempfile.gettempdir()) / f"vsync-rings-{os.geteuid()}"
    with suppress(FileExistsError):
        folder.mkdir(0o700)
    found = folder.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o022:
        raise PermissionError(f"{folder} is not a private directory")
    return folder
