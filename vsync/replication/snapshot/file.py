"""The stored format *replica snapshot 1*, and the files that belong to one path::

    PATH            the snapshot
    PATH.lock       locked by the owner of the path; it contains the id by which the nodes know the snapshot
    PATH.new        a snapshot that is being written
    PATH.rejected   the last snapshot that was corrupt, or had writes that the state lacks

A snapshot consists of::

    "vsync replica snapshot 1\\n"
    "good" or "used"    overwritten in place, so the checksum omits it
    8 bytes             the length of the head, big-endian
    head                msgpack of (name of the state, cluster, position of the copy or nil)
    state               what ``save`` returned
    32 bytes            SHA-256

A snapshot without a position has no state. It only shows that the owner of the path has had a copy.
"""

from __future__ import annotations

import contextlib
import enum
import hashlib
import io
import os
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, BinaryIO, NamedTuple, cast

import msgpack

from vsync.errors import SnapshotError
from vsync.helpers.forked import close_in_child
from vsync.helpers.shapes import either, unpacked
from vsync.replication.snapshot.disk import Disk
from vsync.replication.snapshot.position import POSITION, Position
from vsync.types import FILE_IDS

VERSION = 1
BUFFER_BYTES = 1 << 20  #: smaller chunks of a state are collected up to this size

_TITLE = b"vsync replica snapshot %d\n" % VERSION
_ANY_TITLE = re.compile(rb"vsync replica snapshot ([1-9][0-9]*)\n")
_GOOD, _USED = b"good", b"used"
_NUMBER_BYTES, _CHECKSUM_BYTES = 8, 32
_PREFIX_BYTES = len(_TITLE) + len(_GOOD) + _NUMBER_BYTES
_HEAD = (str, str, either(None, POSITION))


class Condition(enum.Enum):
    """What was found at the path."""

    MISSING = enum.auto()
    CORRUPT = enum.auto()
    USED = enum.auto()  #: its owner has been current since, and has not saved again
    GOOD = enum.auto()


class Contents(NamedTuple):
    """A snapshot that was read."""

    condition: Condition
    cluster: str = ""
    position: Position | None = None  #: ``None`` if there is no state
    state: bytes = b""


class SnapshotFile:
    """The owner of a path, from ``open`` to ``close``. The methods block, and only one may run at a time."""

    def __init__(self, disk: Disk, path: str, name: str) -> None:
        self.path = path
        self.id = 0  #: one of ``FILE_IDS``. It stays the same if the snapshot is deleted or corrupt
        self._disk, self._name = disk, name
        self._lock: BinaryIO | None = None
        self._condition = Condition.MISSING
        close_in_child(self.close)

    def open(self) -> Contents:
        """Become the owner, and read the snapshot. Raises ``SnapshotError``."""
        if (contents := self.open_if_free()) is None:
            raise self._error("is in use by another replica: give each member its own path, or pass a directory")
        return contents

    def open_if_free(self) -> Contents | None:
        """Like ``open``, but return ``None`` if the path has another owner."""
        try:
            self.path = self._disk.resolve(self.path)
            if (lock := self._acquire()) is None:
                self.close()
                return None
            self._remove_unfinished()
            self._disk.check_replaceable(self.path, f"{self.path}.new")
            self._identify(lock)
            contents = self._read(with_state=True)
        except BaseException as error:
            self.close()
            if isinstance(error, MemoryError):
                raise self._error("does not fit into memory: allow the program more, or remove the file") from None
            if isinstance(error, OSError) and not isinstance(error, SnapshotError):
                raise self._error(f"cannot be used: {error.strerror or error}") from error
            raise
        self._condition = contents.condition
        return contents

    def peek(self) -> Contents:
        """Read only the head, without owning the path and without verifying the checksum."""
        try:
            return self._read(with_state=False)
        except MemoryError:
            return Contents(Condition.CORRUPT)
        except SnapshotError:
            raise
        except OSError as error:
            raise self._error(f"cannot be read: {error.strerror or error}") from error

    def close(self) -> None:
        """Let another replica have the path."""
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.close()

    def mark_used(self, is_rejected: bool) -> None:
        """Record durably that the state may be newer than the snapshot. Raises ``OSError``.

        A rejected or corrupt snapshot is moved aside, because the next save would destroy what is left of it.
        """
        if self._condition is Condition.GOOD:
            with self._disk.open(self.path, os.O_RDWR) as file:
                file.seek(len(_TITLE))
                _write(file, _USED)
                self._disk.sync(file)
        if is_rejected or self._condition is Condition.CORRUPT:
            self._disk.rename(self.path, f"{self.path}.rejected")
            self._condition = Condition.MISSING
        if self._condition is Condition.MISSING:
            self._replace(_USED, "", None, ())

    def save(self, cluster: str, position: Position, state: bytes | Iterable[bytes]) -> None:
        """Replace the snapshot. Raises ``OSError`` and what ``state`` raises; the previous one then remains."""
        chunks: Iterable[Any] = [state] if isinstance(state, bytes | bytearray | memoryview) else state
        self._replace(_GOOD, cluster, position, chunks)

    def _error(self, text: str) -> SnapshotError:
        return SnapshotError(f"the snapshot {self.path!r} of {self._name!r} {text}")

    def _acquire(self) -> BinaryIO | None:
        """The lock file is never deleted, or two programs could lock different files of that name."""
        lock = self._lock = self._disk.open(f"{self.path}.lock", os.O_RDWR | os.O_CREAT)
        try:
            self._disk.lock(lock)
        except BlockingIOError:
            return None
        return lock

    def _identify(self, lock: BinaryIO) -> None:
        """Read the id, or store one if the path has never had an owner."""
        if len(number := lock.read(_NUMBER_BYTES)) < _NUMBER_BYTES:
            self._remove_if_empty()
            number = self._disk.random_bytes(_NUMBER_BYTES)
            with contextlib.suppress(OSError):  # with a new id, the members only wait longer after a loss
                lock.seek(0)
                _write(lock, number)
                self._disk.sync(lock)
        self.id = FILE_IDS[int.from_bytes(number) % len(FILE_IDS)]

    def _remove_if_empty(self) -> None:
        """Such a file was made by ``mkstemp`` or ``touch``. Once there is an id, it would count as truncated."""
        with contextlib.suppress(FileNotFoundError):
            with self._disk.open(self.path, os.O_RDONLY) as file:
                is_empty = not file.read(1)
            if is_empty:
                self._disk.remove(self.path)

    def _remove_unfinished(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            self._disk.remove(f"{self.path}.new")

    def _read(self, with_state: bool) -> Contents:
        try:
            file = self._disk.open(self.path, os.O_RDONLY)
        except FileNotFoundError:
            return Contents(Condition.MISSING)
        with io.BufferedReader(cast(io.RawIOBase, file)) as reader:  # a read of a raw file may be short
            try:
                return self._parse(reader, with_state)
            except ValueError:
                return Contents(Condition.CORRUPT)

    def _parse(self, file: BinaryIO, with_state: bool) -> Contents:
        size = file.seek(0, os.SEEK_END)
        file.seek(0)
        prefix = file.read(_PREFIX_BYTES)
        if (title := _ANY_TITLE.match(prefix)) and title[0] != _TITLE:
            raise self._error(f"has format {int(title[1])}, which only a newer release of vsync can read")
        mark, length = prefix[len(_TITLE) : -_NUMBER_BYTES], prefix[-_NUMBER_BYTES:]
        state_bytes = size - _PREFIX_BYTES - int.from_bytes(length) - _CHECKSUM_BYTES
        if not title or mark not in (_GOOD, _USED) or state_bytes < 0:
            raise ValueError("it is truncated, or not a snapshot")
        head, state = file.read(int.from_bytes(length)), file.read(state_bytes if with_state else 0)
        checksum = hashlib.sha256(_TITLE + length + head)
        checksum.update(state)
        if with_state and checksum.digest() != file.read():
            raise ValueError("its checksum is wrong")
        name, cluster, fields = unpacked(head, _HEAD)
        if with_state and name != self._name:  # without the checksum, the name may just be damaged
            raise self._error(f"belongs to the state {name!r}: give each state its own path")
        if fields is None:
            return Contents(Condition.USED)
        return Contents(Condition.GOOD if mark == _GOOD else Condition.USED, cluster, Position(*fields), state)

    def _replace(self, mark: bytes, cluster: str, position: Position | None, state: Iterable[bytes]) -> None:
        head, unfinished = msgpack.packb((self._name, cluster, position)), f"{self.path}.new"
        checksum = hashlib.sha256(_TITLE)
        try:
            with self._disk.open(unfinished, os.O_RDWR | os.O_CREAT | os.O_EXCL) as file:
                _write(file, _TITLE + mark)
                for block in _blocks(chain((len(head).to_bytes(_NUMBER_BYTES), head), state)):
                    checksum.update(block)
                    _write(file, block)
                _write(file, checksum.digest())
                self._disk.sync(file)
            self._disk.rename(unfinished, self.path)
        except Exception:
            with contextlib.suppress(OSError):
                self._remove_unfinished()
            raise


def _blocks(chunks: Iterable[bytes]) -> Iterator[bytes | bytearray | memoryview]:
    """Join small chunks, and pass large ones on without copying them."""
    buffer = bytearray()
    for chunk in chunks:
        view = chunk if type(chunk) is bytes else memoryview(chunk).cast("B")
        if len(buffer) + len(view) > BUFFER_BYTES:
            yield buffer
            buffer = bytearray()
        if len(view) > BUFFER_BYTES:
            yield view
        else:
            buffer += view
    yield buffer


def _write(file: BinaryIO, data: bytes | bytearray | memoryview) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[file.write(rest) :]
