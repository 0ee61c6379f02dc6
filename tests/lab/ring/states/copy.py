"""What the programs replicate: the list of all writes, so that a copy shows its whole history.

Each write has a unique number. The list begins with a number of the program whose ``save`` has created the state.
"""

from __future__ import annotations

from collections.abc import Callable
from io import BytesIO

import msgpack

from vsync.replicas.entries import Entries, change
from vsync.replicas.link import Machine

PLAIN, INVALID, RISKY = "plain", "invalid", "risky"  #: ``apply`` raises nowhere, everywhere, or if it is fragile


class Rejected(Exception):
    """Raised on purpose by ``apply``."""


class ListCopy:
    """The state of a ``Replica``. ``apply`` returns the position of the write."""

    def __init__(self, first: int, on_applied: Callable[[], None], is_fragile: bool) -> None:
        self.numbers = [first]  #: negative if ``apply`` has raised
        self.machine = Machine(self._apply, lambda: msgpack.packb(self.numbers), self._load)
        self._on_applied, self.is_fragile = on_applied, is_fragile

    @staticmethod
    def encode(number: int, kind: str) -> bytes:
        """Return the data of a write."""
        return f"{number} {kind}".encode()

    def _apply(self, data: bytes) -> int:
        number, kind = data.decode().split()
        raises = kind == INVALID or (kind == RISKY and self.is_fragile)
        self.numbers.append(-int(number) if raises else int(number))
        self._on_applied()
        if raises:
            raise Rejected(number)
        return len(self.numbers) - 1

    def _load(self, state: bytes) -> None:
        self.numbers = msgpack.unpackb(state)


class DictionaryCopy(Entries):
    """The library's own dictionary. Each write adds a key, and the keys keep their order."""

    def __init__(self, first: int, on_applied: Callable[[], None]) -> None:
        super().__init__()
        super().apply(self.encode(first, PLAIN))
        self.numbers = [first]
        self.machine = Machine(self.apply, self.save, self.load)
        self._on_applied = on_applied

    @staticmethod
    def encode(number: int, kind: str) -> bytes:
        """Return the data of a write."""
        return change(number, "value")

    def apply(self, write: bytes) -> bool:
        self.numbers.append(msgpack.unpackb(write)[0])
        self._on_applied()
        return super().apply(write)

    def load(self, state: bytes) -> None:
        super().load(state)
        self.numbers = [key for key, _ in msgpack.Unpacker(BytesIO(state))]
