"""Files that a user has named. One may be huge, a device without an end, or a pipe that nothing writes to."""

from __future__ import annotations

import errno
import io
import os
import select
import stat
from pathlib import Path
from typing import BinaryIO

from vsync.helpers.polling import new_poll

MAX_RECORDING_MIB = 8192  #: twice the largest flight recorder
SILENT_S = 60  #: a pipe may be silent for this time
_PIECE = 1 << 20


def open_to_read(path: str | os.PathLike[str]) -> int:
    """Return the descriptor of a file or pipe, for ``read_piece``. Raises like ``read_file``."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
    try:
        if stat.S_IFMT(os.fstat(fd).st_mode) in (stat.S_IFCHR, stat.S_IFBLK):
            raise OSError(errno.EINVAL, "it is a device, not a file")
    except BaseException:
        os.close(fd)
        raise
    return fd


def read_file(path: str | os.PathLike[str], limit_mib: int) -> bytes:
    """Return the contents of a file or pipe. Raises ``OSError``, whose ``strerror`` tells people why not."""
    fd = open_to_read(path)
    try:
        pieces, size, left = [], os.fstat(fd).st_size, limit_mib << 20
        if size > left:
            raise too_large(limit_mib)
        while piece := read_piece(fd, max(_PIECE, size)):
            pieces.append(piece)
            left -= len(piece)
            if left < 0:
                raise too_large(limit_mib)
        return b"".join(pieces)
    except MemoryError:
        raise OSError(errno.ENOMEM, "it does not fit into memory") from None
    finally:
        os.close(fd)


def decode_text(raw: bytes) -> str:
    """Return UTF-8 as text, without a byte order mark and with plain line ends. Raises like ``read_file``."""
    try:
        text = io.TextIOWrapper(io.BytesIO(raw), "utf-8-sig").read()
        if "\0" not in text:  # UTF-16 without a byte order mark is valid UTF-8
            return text
    except UnicodeDecodeError:
        pass  # it has the bytes, which may be a secret
    raise OSError(errno.EILSEQ, "it is not UTF-8 text; save it as UTF-8")


def as_text(raw: bytes) -> str:
    """Like ``decode_text``, for a file of keys: its lines have no blanks at their ends."""
    return "\n".join(line.strip() for line in decode_text(raw).split("\n"))


def replace_file(path: Path, data: bytes, mode: int) -> None:
    """Write a file so that a crash leaves the old one or the new one. One writer at a time. Raises ``OSError``."""
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            os.fchmod(file.fileno(), mode)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make the names in a directory survive a power cut. Raises ``OSError``."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def exists(path: Path) -> bool:
    """Raises ``OSError`` if the disk does not answer. Since Python 3.14, ``Path.exists`` returns False then."""
    try:
        path.stat()
    except FileNotFoundError:
        return False
    return True


def open_private(path: Path) -> BinaryIO:
    """Open a file for writing, empty and with the permissions 0600 even if it exists. Raises ``OSError``."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOCTTY, 0o600)
    try:
        if stat.S_ISREG(os.fstat(descriptor).st_mode):  # a pipe or /dev/null stays as it is
            os.fchmod(descriptor, 0o600)  # first, so that a file that cannot be protected keeps its contents
            os.ftruncate(descriptor, 0)
    except BaseException:
        os.close(descriptor)
        raise
    return open(descriptor, "wb")


def too_large(limit_mib: int) -> OSError:
    """Return the error for a file beyond its limit."""
    return OSError(errno.EFBIG, f"it is larger than the limit of {limit_mib} MiB")


def read_piece(fd: int, size: int) -> bytes:
    """Return at most so many bytes, and none at the end. Raises like ``read_file``."""
    poller = new_poll()
    poller.register(fd, select.POLLIN)
    if not poller.poll(SILENT_S * 1000):
        raise OSError(errno.ETIMEDOUT, f"it is a pipe, and nothing was written to it for {SILENT_S} s")
    return os.read(fd, size)
