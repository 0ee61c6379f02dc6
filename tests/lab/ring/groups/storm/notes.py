"""What one program of the storm has seen: a file of pickled tuples, which it may be killed while writing."""

from __future__ import annotations

import os
import pickle
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.lab.ring.groups.histories import Operation
from vsync.client.events import Message, Process, View


class NotesWriter:
    """Any thread may write."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def write(self, *note: Any) -> None:
        """Append a note with one system call."""
        data = pickle.dumps(note)
        os.write(self._file, len(data).to_bytes(4, "big") + data)


@dataclass(slots=True)
class Notes:
    """The notes of one program, as far as they have been read."""

    path: Path
    me: Process | None = None
    events: list[View | Message] = field(default_factory=list)
    confirmed: list[tuple[bytes, bool]] = field(default_factory=list)  #: sends, each with the caller's ``primary``
    operations: dict[int, Operation] = field(default_factory=dict)
    last_write: int = 0  #: when its last confirmed write was called
    not_safe: int = 0
    errors: list[str] = field(default_factory=list)
    final: dict[str, int] | None = None  #: its copy at the end
    _read: int = 0

    def update(self) -> None:
        """Read what has been added."""
        if not self.path.exists():
            return
        with self.path.open("rb") as file:
            file.seek(self._read)
            while len(head := file.read(4)) == 4 and len(data := file.read(size := int.from_bytes(head))) == size:
                self._read += 4 + size
                self._take(*pickle.loads(data))

    def _take(self, kind: str, *what: Any) -> None:
        if kind == "me":
            self.me = what[0]
        elif kind == "event":
            self.events.append(what[0])
        elif kind == "confirmed":
            self.confirmed.append((what[0], what[1]))
        elif kind == "not safe":
            self.not_safe += 1
        elif kind == "operation":
            operation = self.operations[what[0]] = what[1]
            if operation.returned is not None and operation.verb != "get":
                self.last_write = max(self.last_write, operation.called)
        elif kind == "final":
            self.final = what[0]
        else:
            self.errors.append(what[0])
