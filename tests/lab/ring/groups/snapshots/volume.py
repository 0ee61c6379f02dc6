"""The disk of one program and its successors. It fills up, loses what was not synced, and can be tampered with."""

from __future__ import annotations

import errno
import hashlib
import io
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, BinaryIO, cast

from vsync.replication.snapshot.disk import Disk

PATH = "/volume/snapshot"
_MARK = slice(25, 29)


class Crash(BaseException):
    """The host loses its power in the middle of a disk operation."""


@dataclass
class _Inode:
    data: bytearray = field(default_factory=bytearray)
    synced: bytes = b""
    changed_at: int = 0
    lock: BinaryIO | None = None


@dataclass
class Directory:
    """The files at ``PATH``, if several volumes share them. Its clock counts the syncs."""

    inodes: dict[str, _Inode] = field(default_factory=dict)
    clock: int = 0


class _File(io.RawIOBase):
    def __init__(self, volume: Volume, inode: _Inode) -> None:
        self.volume, self.inode, self._offset = volume, inode, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._offset = (
            offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: len(self.inode.data)}[whence]
        )
        return self._offset

    def readinto(self, buffer: Any) -> int:
        data = self.inode.data[self._offset : self._offset + len(buffer)]
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)

    def write(self, data: Any) -> int:
        self.volume.operate()
        part = bytes(data[:200])  # a write may be short
        if self.volume.is_full and self._offset + len(part) > len(self.inode.data):
            raise OSError(errno.ENOSPC, "No space left on device")
        self.inode.data[self._offset : self._offset + len(part)] = part
        self._offset += len(part)
        return len(part)


class Volume(Disk):
    """Names are durable immediately, and contents only after ``sync``."""

    def __init__(self, rng: Random, directory: Directory | None = None) -> None:
        self.path = PATH  #: of the snapshot that its program owns
        self.is_full = False
        self.fuse: int | None = None  #: how many more changes succeed before a ``Crash``
        self._rng = rng
        self._is_shared, self._directory = directory is not None, directory or Directory()
        self._inodes = self._directory.inodes
        self._locks: list[BinaryIO] = []

    def resolve(self, path: str) -> str:
        return path

    def is_directory(self, path: str) -> bool:
        return self._is_shared and path == PATH

    def list_files(self, directory: str, accepts: Callable[[str], object]) -> dict[str, int]:
        return {path: inode.changed_at for path, inode in self._inodes.items() if accepts(os.path.basename(path))}

    def check_replaceable(self, path: str, unfinished: str) -> None:
        """There are no mounts and no permissions."""

    def random_bytes(self, size: int) -> bytes:
        return self._rng.randbytes(size)

    def open(self, path: str, flags: int) -> BinaryIO:
        if path in self._inodes and flags & os.O_EXCL:
            raise FileExistsError(errno.EEXIST, "File exists")
        if path not in self._inodes and not flags & os.O_CREAT:
            raise FileNotFoundError(errno.ENOENT, "No such file")
        return cast(BinaryIO, _File(self, self._inodes.setdefault(path, _Inode())))

    def lock(self, file: BinaryIO) -> None:
        inode = cast(_File, file).inode
        if inode.lock is not None and not inode.lock.closed:
            raise BlockingIOError
        inode.lock = file
        self._locks.append(file)

    def sync(self, file: BinaryIO) -> None:
        self.operate()
        inode = cast(_File, file).inode
        self._directory.clock += 1
        inode.synced, inode.changed_at = bytes(inode.data), self._directory.clock

    def rename(self, old: str, new: str) -> None:
        self.operate()
        self._inodes[new] = self._inodes.pop(old)

    def remove(self, path: str) -> None:
        if self._inodes.pop(path, None) is None:
            raise FileNotFoundError(errno.ENOENT, "No such file")

    # -- for the simulator

    def operate(self) -> None:
        """Something is about to change. Raises ``Crash``."""
        if self.fuse is not None:
            self.fuse -= 1
            if self.fuse < 0:
                self.fuse = None
                raise Crash

    def reboot(self) -> None:
        """The program has exited, and its host loses what is not on the disk yet."""
        self.fuse = None
        while self._locks:
            self._locks.pop().close()
        for inode in self._inodes.values():
            inode.data = bytearray(inode.synced)

    def durable(self, path: str = "") -> bytes | None:
        """Return what a file would contain after a loss of power."""
        inode = self._inodes.get(path or self.path)
        return None if inode is None else inode.synced

    def put(self, content: bytes | None, path: str = PATH) -> None:
        """Replace or delete a file, as an operator or a faulty disk does."""
        self._inodes.pop(path, None)
        if content is not None:
            self._inodes[path] = _Inode(bytearray(content), content)


def is_complete(content: bytes | None) -> bool:
    """True for a snapshot with the right checksum."""
    if not content or content[_MARK] not in (b"good", b"used"):
        return False
    return hashlib.sha256(content[: _MARK.start] + content[_MARK.stop : -32]).digest() == content[-32:]


def is_marked(content: bytes) -> bool:
    """True for a snapshot that is marked as used."""
    return content[_MARK] == b"used"
