"""A stand-in for storage that checks fences, for tests: of this package, and of programs that use it.

::

    storage = dlm.FencedResource()
    with locks.lock("report") as held:
        storage.write(held.fence, b"...")      # StaleFence if a later holder has written

A token is refused if it is smaller than that of the last *writer* (docs/fencing.md). Tokens of readers are compared
but not stored, as readers share the lock: of two holders of PR, each may read after the other.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, BinaryIO, Literal

from dlm.errors import StaleFence

if sys.platform != "win32":  # there ``from dlm import *`` must succeed
    import fcntl


Kind = Literal["write", "claim", "read"]


@dataclass(frozen=True, slots=True)
class Access:
    """The record of one access to a :class:`~dlm.FencedResource`.

    Attributes:
        kind: The method that was called.
        token: The fencing token that the caller presented.
        accepted: Whether the resource accepted the token.
        newest: The fencing token of the last writer before this access.
        data: The data to write. It is empty for a claim or a read.
        pid: The ID of the calling process.
    """

    kind: Kind
    token: int
    accepted: bool
    newest: int
    data: bytes
    pid: int


class FencedResource:
    """Storage for tests that is protected by one lock and rejects stale fencing tokens.

    It stores a byte string, the fencing token of the last writer, and a record of all accesses. It is thread-safe.

    Args:
        path: A file through which any number of processes on this host share the resource. The file is created
            if it is missing, and may be removed when it is no longer in use. With a path, the object can be passed
            to other processes. Without one, only the threads of this process can use it.

    Attributes:
        path: The file that stores the resource, or ``None`` if it is stored in memory.
    """

    def __init__(self, path: str | os.PathLike[str] | None = None) -> None:
        self.path: Path | None = None if path is None else Path(path)
        self._guard = threading.Lock()
        self._accesses: list[Access] = []
        self._read_to = 0  #: how far the file is known
        self._fence = 0
        self._data = b""

    # -- for holders of the lock

    def write(self, token: int, data: bytes) -> None:
        """Replace the data. If the new data depends on the current data, read that with :meth:`claim` first.

        Raises:
            StaleFence: ``token`` is smaller than the last writer's token. The data is unchanged.
        """
        self._access("write", token, bytes(data))

    def claim(self, token: int) -> bytes:
        """Return the current data, and reject smaller fencing tokens from now on.

        Without a claim, a previous holder could still write between its successor's read and write.

        Raises:
            StaleFence: ``token`` is smaller than the last writer's token.
        """
        return self._access("claim", token, b"")

    def read(self, token: int) -> bytes:
        """Return the data. The caller may hold the lock in any mode.

        Raises:
            StaleFence: A writer has used a larger token, so the caller no longer holds the lock.
        """
        return self._access("read", token, b"")

    # -- for tests

    @property
    def data(self) -> bytes:
        """The data, without a check of a fencing token."""
        with self._locked():
            return self._data

    @property
    def fence(self) -> int:
        """The last writer's fencing token; 0 before the first."""
        with self._locked():
            return self._fence

    @property
    def accesses(self) -> tuple[Access, ...]:
        """All accesses, oldest first."""
        with self._locked():
            return tuple(self._accesses)

    @property
    def accepted(self) -> tuple[Access, ...]:
        """The accesses that were accepted."""
        return tuple(access for access in self.accesses if access.accepted)

    @property
    def refused(self) -> tuple[Access, ...]:
        """The accesses that were refused because of an old fencing token."""
        return tuple(access for access in self.accesses if not access.accepted)

    # -- details

    def _access(self, kind: Kind, token: int, data: bytes) -> bytes:
        if isinstance(token, bool) or not isinstance(token, int) or token <= 0:
            raise ValueError(f"a fencing token is a number above 0, not {token!r}")
        with self._locked() as keep:
            newest = self._fence
            access = Access(kind, token, token >= newest, newest, data, os.getpid())
            keep(access)
            self._apply(access)
            found = self._data
        if not access.accepted:
            text = f"token {token} is smaller than {newest}, with which somebody has written"
            raise StaleFence(f"this {kind} comes too late: {text}", token=token, newest=newest)
        return found

    def _apply(self, access: Access) -> None:
        self._accesses.append(access)
        if access.accepted and access.kind != "read":
            self._fence = access.token
        if access.accepted and access.kind == "write":
            self._data = access.data

    @contextmanager
    def _locked(self) -> Iterator[Callable[[Access], None]]:
        """Inside, nobody else has access, and everything before is known; what it gives keeps a new access."""
        with self._guard:
            if self.path is None:
                yield lambda access: None
                return
            # Reopened each time: a lock belongs to the open file, which a forked child would share.
            with open(self.path, "a+b") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                self._catch_up(file)
                yield lambda access: self._keep(file, access)

    def _catch_up(self, file: BinaryIO) -> None:
        """Read what other processes have added. An incomplete last line is of a process that was killed."""
        file.seek(self._read_to)
        for line in file.read().splitlines(keepends=True):
            if not line.endswith(b"\n"):
                file.truncate(self._read_to)
                break
            self._apply(_from_line(line))
            self._read_to += len(line)

    def _keep(self, file: BinaryIO, access: Access) -> None:
        line = _to_line(access)
        file.write(line)
        file.flush()
        self._read_to += len(line)

    def __reduce__(self) -> tuple[Any, ...]:
        if self.path is None:
            raise TypeError("a FencedResource without a path belongs to its process")
        return FencedResource, (str(self.path),)

    def __repr__(self) -> str:
        where = f" {str(self.path)!r}" if self.path is not None else ""
        return f"<dlm.FencedResource{where} fence={self._fence}, {len(self._accesses)} accesses>"


def _to_line(access: Access) -> bytes:
    return json.dumps({**asdict(access), "data": access.data.hex()}).encode() + b"\n"


def _from_line(line: bytes) -> Access:
    row = json.loads(line)
    return Access(**{**row, "data": bytes.fromhex(row["data"])})
