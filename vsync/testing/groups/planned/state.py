"""The state that the programs replicate: the list of all writes, so that a copy shows its whole history."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

__all__ = ["Log", "Rejected", "Write"]


class Rejected(Exception):
    """Raised on purpose by a callback of a program."""


class Write(NamedTuple):
    """``number`` is unique and positive. ``kind`` says where ``apply`` raises.

    * plain: nowhere
    * invalid: in all programs
    * risky: in fragile programs
    """

    number: int
    kind: str = "plain"
    version: int = 0  #: ``apply`` also raises in programs of a lower version

    def encode(self) -> bytes:
        """Return the data of the write."""
        return f"write {self.number} {self.kind} {self.version}".encode()

    @classmethod
    def decode(cls, data: bytes) -> Write:
        """The reverse of ``encode``."""
        _, number, kind, version = data.decode().split()
        return cls(int(number), kind, int(version))


class Log:
    """One program's copy."""

    def __init__(self, version: int = 0, fragile: bool = False) -> None:
        self.entries: list[int] = []  #: the numbers of the writes; negative if ``apply`` has raised
        self.version = version
        self.failing_saves = 0  #: how many of the next calls of ``save`` fail
        self._fragile = fragile

    def numbers(self) -> list[int]:
        """Return the writes in their order, whatever their outcome was."""
        return list(map(abs, self.entries))

    def apply(self, write: Write) -> int:
        """Append a write, and return its index. Raises ``Rejected``."""
        is_too_risky = write.kind == "risky" and self._fragile
        if write.kind == "invalid" or is_too_risky or write.version > self.version:
            self.entries.append(-write.number)
            raise Rejected(f"write {write.number}")
        self.entries.append(write.number)
        return len(self.entries) - 1

    def save(self) -> bytes | Iterator[bytes]:
        """Return the state. Failures alternate between the call itself and the middle of the transfer."""
        state = " ".join(map(str, self.entries)).encode()
        if not self.failing_saves:
            return state
        self.failing_saves -= 1
        if self.failing_saves % 2:
            return _first_half(state)
        raise Rejected("save")

    def load(self, state: bytes) -> None:
        """Replace the state."""
        self.entries = list(map(int, state.split()))


def _first_half(state: bytes) -> Iterator[bytes]:
    yield state[: len(state) // 2]
    raise Rejected("save")
