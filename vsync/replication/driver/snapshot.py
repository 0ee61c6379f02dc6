"""When a replica reads, marks and saves its snapshot file. The disk is used outside the replica's own flow."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable
from functools import partial

from vsync.errors import OutdatedMember, SnapshotError
from vsync.ipc.reply import Reply
from vsync.replication.copy import Machine
from vsync.replication.driver.runtime import Runtime
from vsync.replication.member import Member
from vsync.replication.snapshot.directory import SnapshotDirectory
from vsync.replication.snapshot.disk import Disk
from vsync.replication.snapshot.file import Condition, Contents, SnapshotFile
from vsync.replication.snapshot.position import Position

SnapshotPath = str | os.PathLike[str] | None

LOOK_AGAIN_S = 0.2  #: between searches for a newer file in a directory, while no member has the state


class Snapshot:
    """Call ``open`` before the join. Then either pass it to a ``Driver``, or ``close`` it."""

    _runtime: Runtime
    _member: Member
    _machine: Machine

    def __init__(self, disk: Disk, path: str, name: str, version: int) -> None:
        self.finished = Reply()  #: settled when the copy is saved, if possible, and the path is free
        self.closed = Reply()  #: the same, but settled by the thread that has saved, even if no flow runs any more
        self._file = SnapshotFile(disk, path, name)
        self._disk, self._name, self._version = disk, name, version
        self._directory: SnapshotDirectory | None = None
        self._contents = Contents(Condition.MISSING)
        self._marking: Reply | None = None
        self._looking: Reply | None = None
        self._look_at = 0.0

    @property
    def path(self) -> str:
        """The file that it owns."""
        return self._file.path

    def open(self) -> None:
        """Take the path and read the file. It blocks. Raises ``SnapshotError`` and ``OutdatedMember``."""
        if self._disk.is_directory(self.path):
            self._directory = SnapshotDirectory(self._disk, self.path, self._name)
            self._own(*self._directory.take())
        else:
            self._own(self._file, self._file.open())

    def _own(self, file: SnapshotFile, contents: Contents) -> None:
        if (position := contents.position) is not None and position.version > self._version:
            file.close()
            raise OutdatedMember(
                f"the snapshot {file.path!r} of {self._name!r} contains writes of version {position.version}, so a "
                f"program of version {self._version} cannot use it. Run version {position.version} or later"
            )
        previous, self._file, self._contents = self._file, file, contents
        if previous is not file:
            previous.close()

    def close(self) -> None:
        """Give up the path without saving."""
        self._contents = Contents(Condition.MISSING)
        self._file.close()
        self.closed.settle(None, None)

    def start(self, runtime: Runtime, member: Member, machine: Machine) -> None:
        """Give the file's copy to a member that has had no event yet."""
        self._runtime, self._member, self._machine = runtime, member, machine
        self._give_contents()

    def _give_contents(self) -> None:
        contents, self._contents = self._contents, Contents(Condition.MISSING)  # the member frees the state
        has_siblings = self._directory is not None and self._directory.has_copies
        self._member.start_from(self.path, self._file.id, contents, has_siblings)

    def patience(self) -> float | None:
        """Return the seconds until ``look_again`` is due, or ``None`` if no other file could help."""
        if self._looking is not None:
            return 0
        if self._directory is None or not self._member.may_change_file:
            return None
        return max(self._look_at - self._runtime.now(), 0)

    async def look_again(self) -> None:
        """Change to a newer file of the directory. After a cancellation, call it again.

        In a reload, the new worker may choose its file while the old one still saves the only current copy.
        """
        if self._looking is None:
            self._looking = self._runtime.offload(self._take_newer)
        await self._runtime.wait(self._looking.done, None, self._looking)
        self._looking, self._look_at = None, self._runtime.now() + LOOK_AGAIN_S
        if self._contents.position is not None:
            self._give_contents()

    async def mark_used(self) -> None:
        """Mark the file, and then let the member write. After a cancellation, call it again."""
        if self._marking is None:
            self._marking = self._runtime.offload(self._mark)
        await self._runtime.wait(self._marking.done, None, self._marking)
        self._member.origin.must_mark = False

    def finish(self, is_intact: bool, is_within_batch: bool) -> None:
        """The member has stopped. Begin to save its copy, unless the file has the same one or it may be wrong."""
        copy = self._member.copy
        job: Callable[[], None] = self.close
        if self._member.generation:
            if is_intact and not copy.applier.has_diverged:
                job = partial(self._save, self._member.final_position(is_within_batch), self._take_state())
            else:
                self.log(logging.WARNING, "is not saved, because the replica has stopped with an error")

        def begin() -> None:
            self._runtime.offload(job).then(partial(self.finished.settle, None, None))

        if (previous := self._looking or self._marking) is None or previous.settled:
            begin()
        else:
            previous.then(begin)

    def log_delay(self) -> None:
        """``close`` returns before the member has stopped, so the program may exit without a saved copy."""
        self.log(logging.ERROR, "is not saved yet, because this program's apply, on_change or load is too slow")

    def _take_state(self) -> bytes | Iterable[bytes] | BaseException:
        """``save`` runs where the program's other functions do. Only its result is consumed elsewhere."""
        try:
            return self._machine.save()
        except BaseException as error:  # noqa: BLE001 - it is logged like any other failure to save
            return error

    # -- jobs that use the disk

    def _take_newer(self) -> None:
        assert self._directory is not None
        try:
            if (taken := self._directory.take_newer(self.path)) is not None:
                self._own(*taken)
        except (SnapshotError, OutdatedMember) as error:
            self._directory = None
            self.log(logging.ERROR, f"cannot be exchanged for a newer one: {error}")

    def _mark(self) -> None:
        """The nodes' record also protects against an outdated file, so a failure need not stop the writes."""
        try:
            self._file.mark_used(self._member.origin.is_rejected)
        except OSError as error:
            self.log(logging.WARNING, f"cannot be marked as used: {error}")

    def _save(self, position: Position, state: bytes | Iterable[bytes] | BaseException) -> None:
        try:
            if self._marking is None:
                self._mark()
            if isinstance(state, BaseException):
                self._log_failure(state)
            else:
                self._file.save(self._member.origin.cluster, position, state)
                self.log(logging.INFO, f"is saved in generation {position.generation}")
        except Exception as error:  # noqa: BLE001 - the program's iterable may raise anything
            self._log_failure(error)
        finally:
            self.close()

    def _log_failure(self, error: BaseException) -> None:
        self.log(logging.ERROR, f"cannot be saved, so the previous file remains: {type(error).__name__}: {error}")

    def log(self, level: int, text: str) -> None:
        """Log a sentence whose subject is this snapshot."""
        self._runtime.log(level, f"the snapshot {self.path!r} of {self._name!r} {text}")


def snapshot_of(path: SnapshotPath, name: str, version: int) -> Snapshot | None:
    """Return the snapshot that a program has asked for. Raises ``TypeError`` and ``ValueError``."""
    if path is None:
        return None
    if not (text := os.fsdecode(path)):
        raise ValueError("snapshot must be the path of a file or a directory, or None")
    return Snapshot(Disk(), text, name, version)
