"""The state directory of a host that looks for its cluster.

::

    <state_dir>/seeds     what the user has specified (``vsync.cluster.keystore.wishes``)
    <state_dir>/pledge    the host's id, the founding to which it is committed, and whether it has been a node
    <state_dir>/waiting   for people: why no node runs yet
    <state_dir>/host.lock like ``lock``, but the process also holds it between two nodes

These files outlast the node, which is replaced when the host joins again.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from vsync.cluster.keystore import sealed, wishes
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.management.autopilot.greetings import Founding
from vsync.cluster.management.autopilot.seeker import Pledge
from vsync.errors import StateDirectoryError
from vsync.helpers.files import read_file
from vsync.helpers.forked import close_in_child
from vsync.helpers.shapes import either
from vsync.ipc.restart_note import WaitingNote
from vsync.runtime.storage.state_directory import (
    StateDirectory,
    delete_node,
    lock_directory,
    sync_parents,
    write_moves,
)

_PLEDGE, _WAITING, LOCK = "pledge", "waiting", "host.lock"
FILES = (wishes.FILE, _PLEDGE, _WAITING, LOCK)
_MAGIC = b"vsync-pledge-1\n"
_SHAPE = (bytes, either(Founding.SHAPE, None), bool)
_DELETE = "delete it: the host can then join a cluster, but cannot found one"


class Disk:
    """The methods raise ``StateDirectoryError``. ``socket`` is that of a daemon."""

    def __init__(self, path: Path, socket: Path | None = None) -> None:
        self.path = path
        self._note = WaitingNote(socket) if socket else None  # programs may not read the state directory
        self._locks: dict[str, int] = {}  # descriptors by the name of the file
        close_in_child(self._drop_locks)

    @contextlib.contextmanager
    def locked(self, name: str = "lock") -> Iterator[None]:
        """Hold a lock, by default that of a node, so that other processes see that the directory is in use."""
        self._locks[name] = lock_directory(self.path, name)
        try:
            yield
        finally:
            if name in self._locks:
                os.close(self._locks.pop(name))

    def begin(self, former: bool) -> None:
        """Write the first pledge, unless there is one. ``former``: something shows that the host was a node."""
        if not os.path.exists(self.path / _PLEDGE):
            has_node_files = os.path.exists(self.path / "record")
            self.write_pledge(Pledge(former=former or has_node_files))
            sync_parents(self.path)  # the directory may be new, and a pledge must outlast a power cut

    def read_pledge(self) -> Pledge:
        """A host that has lost its pledge may have lost a node with it."""
        row = sealed.read(self.path / _PLEDGE, _MAGIC, _SHAPE, _DELETE)
        try:
            if row and row[1] and row[0] not in row[1][0]:
                raise ValueError("the host is not among the founders")
            return Pledge(row[0], row[1] and Founding.of(row[1]), row[2]) if row else Pledge(former=True)
        except ValueError:
            raise StateDirectoryError(f"{self.path / _PLEDGE} was written by a later release; {_DELETE}") from None

    def has_been_node(self) -> bool:
        """False only if the pledge shows that the host has done nothing but wait."""
        try:
            return self.read_pledge().former or os.path.exists(self.path / "record")
        except StateDirectoryError:
            return True

    def write_pledge(self, pledge: Pledge) -> None:
        """It is on the disk on return."""
        sealed.write(
            self.path / _PLEDGE, _MAGIC, (pledge.host, pledge.founding and pledge.founding.row, pledge.former)
        )

    def read_node(self) -> StoredNode | None:
        """Return the node that the directory has now."""
        return Folder(self.path).read()

    def write_node(self, stored: StoredNode, is_founder: bool) -> None:
        """Replace the node, inside ``locked``. An interruption leaves the old node, no node, or the new one.

        The hosts of a new cluster may replace those of an earlier one, whose programs still hold locks. So a
        founder behaves as after a restart, and waits for lease and keep time before it grants a lock.
        """
        try:
            delete_node(self.path, with_data=False)
        except OSError as e:
            raise StateDirectoryError(f"the former node in {self.path} cannot be deleted: {e.strerror}") from None
        directory = StateDirectory(self.path, stored.cluster, stored.node, locked=True)
        with contextlib.closing(directory):
            if is_founder and (settings := stored.node_list.settings):
                directory.former_lease(settings.timing.lease)
                directory.store_keep(settings.timing.keep)
            Folder(self.path).write(stored)

    def move_node(self, stored: StoredNode, addresses: tuple[str, ...]) -> StoredNode:
        """Give the node these addresses, inside ``locked``, and return it."""
        return write_moves(self.path, stored, {stored.node: addresses}, locked=True)

    def note_waiting(self, why: str) -> None:
        """Tell programs and commands why no node runs. An empty text ends that."""
        if self._note is not None:
            self._note.write(why)
        with contextlib.suppress(OSError):
            if why:
                (new := self.path / f".{_WAITING}.new").write_text(why, encoding="utf-8")
                new.replace(self.path / _WAITING)
            else:
                (self.path / _WAITING).unlink()

    def why_waiting(self) -> str:
        """Return the last text of ``note_waiting``."""
        try:
            return read_file(self.path / _WAITING, 1).decode(errors="replace")
        except OSError:
            return ""

    def _drop_locks(self) -> None:
        while self._locks:
            os.close(self._locks.popitem()[1])
