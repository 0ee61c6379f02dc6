"""Small secret files: a line with the format and its version, a msgpack value, and a checksum."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import msgpack

from vsync.errors import StateDirectoryError
from vsync.helpers.files import read_file, replace_file
from vsync.helpers.shapes import unpacked

_SUM_BYTES = 16

_T = TypeVar("_T")


def seal(magic: bytes, value: Any) -> bytes:
    """Return the bytes of a file."""
    body: bytes = magic + msgpack.packb(value)
    return body + _checksum(body)


def unseal(data: bytes, magic: bytes, shape: Any) -> Any:
    """Reverse ``seal``. Raises ``ValueError``."""
    body = data[:-_SUM_BYTES]
    if not body.startswith(magic) or _checksum(body) != data[-_SUM_BYTES:]:
        raise ValueError("its beginning or its checksum is wrong")
    return unpacked(body[len(magic) :], shape)


def read(path: Path, magic: bytes, shape: Any, remedy: str) -> Any:
    """Return the value in a file, or ``None`` if there is no such file. Raises ``StateDirectoryError``."""
    return read_with(path, lambda data: unseal(data, magic, shape), remedy)


def read_with(path: Path, decode: Callable[[bytes], _T], remedy: str) -> _T | None:
    """As ``read``. ``decode`` raises ``ValueError`` for a corrupt file, and ``remedy`` is the advice for that."""
    try:
        return decode(read_file(path, 4))
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as e:
        advice = "; run this as root, or as the daemon's user" if isinstance(e, PermissionError) else ""
        raise StateDirectoryError(f"{path} cannot be read: {e.strerror}{advice}") from None
    except ValueError:
        raise StateDirectoryError(f"{path} is corrupt, or was written by a later release; {remedy}") from None


def write(path: Path, magic: bytes, value: Any) -> None:
    """Replace a file durably, and create its directory if necessary. Raises ``StateDirectoryError``."""
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(path, seal(magic, value), 0o600)
    except OSError as e:
        raise StateDirectoryError(f"{path} cannot be written: {e.strerror}") from None


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_SUM_BYTES]
