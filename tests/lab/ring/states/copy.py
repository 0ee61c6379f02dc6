"""What the programs replicate: the list of all writes, so that a copy shows its whole history.

Each write has a unique number. The list begins with a number of the program whose ``save`` has created the state.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from io import BytesIO
from typing import NamedTuple

import msgpack

from tests.lab.ring.states.plan import DICTIONARY
from vsync.replicas.entries import Entries
from vsync.replicas.link import Machine
from vsync.replicas.writes import change
from vsync.services.states.catalog import Catalog
from vsync.services.states.service import generation_text
from vsync.services.states.state import LOG
from vsync.store.blocks import key_of, place_of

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
        return bool(super().apply(write))

    def load(self, state: bytes) -> None:
        super().load(state)
        self.numbers = [key for key, _ in msgpack.Unpacker(BytesIO(state))]


class Stored(NamedTuple):
    """A state in a file or on a disk. The writes in its log have no outcome."""

    generation: str
    numbers: list[int]


def stored_copies(
    rows: Mapping[bytes, bytes], read: Callable[[bytes], bytes | None], names: Container[str]
) -> dict[str, Stored]:
    """Return those of these states whose newest checkpoint and log are intact."""
    found = {}
    for name, state in Catalog(rows).states.items():
        if name not in names or not state.exists:
            continue
        newest = state.checkpoints[-1]
        keys = [*(pieces := state.keys_of(newest.upload)), *state.keys_of(LOG, newest.base)]
        blocks = [data for key in keys if (data := read(key)) is not None and key_of(place_of(key), data) == key]
        if len(blocks) < len(keys):
            continue
        copy = DictionaryCopy(0, lambda: None) if name.startswith(DICTIONARY) else ListCopy(0, lambda: None, False)
        copy.machine.load(b"".join(blocks[: (split := len(pieces) - newest.extra)]))
        writes = list(msgpack.Unpacker(BytesIO(b"".join(blocks[split : len(pieces)]))))
        for index, writer, _, _, batch in msgpack.Unpacker(BytesIO(b"".join([*blocks[len(pieces) :], state.tail]))):
            writes += batch if writer and index > newest.base else ()
        for write in writes:
            with suppress(Rejected):
                copy.machine.apply(write)
        found[name] = Stored(generation_text(state), copy.numbers)
    return found
