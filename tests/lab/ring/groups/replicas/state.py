"""The state that the programs replicate: the list of all writes, so that a copy shows its whole history.

Each successful write also changes one of the library's dictionaries, which is compared with a plain ``dict``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from vsync.replication.entries import CLEAR, MISSING, Entries, Key, change, change_if, changes

KEYS = 3
VERBS = ("set", "compare_and_set", "update", "delete", "set", "compare_and_set", "clear")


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
        self.fragile = fragile
        self._dictionary, self._model = Entries(), dict[Key, int]()
        self._had_wrong_result = False

    def is_intact(self) -> bool:
        """True if its dictionary has the contents and has given the results that follow from its writes."""
        return not self._had_wrong_result and self._dictionary.copy() == self._model

    def numbers(self) -> list[int]:
        """Return the writes in their order, whatever their outcome was."""
        return list(map(abs, self.entries))

    def apply(self, write: Write) -> int:
        """Append a write, and return its index. Raises ``Rejected``."""
        is_too_risky = write.kind == "risky" and self.fragile
        if write.kind == "invalid" or is_too_risky or write.version > self.version:
            self.entries.append(-write.number)
            raise Rejected(f"write {write.number}")
        self.entries.append(write.number)
        change_of_dictionary, result = _change(self._model, write.number)
        self._had_wrong_result |= self._dictionary.apply(change_of_dictionary) != result
        return len(self.entries) - 1

    def save(self) -> bytes | Iterator[bytes]:
        """Return the state. Failures alternate between the call itself and the middle of the transfer."""
        state = b"|".join((" ".join(map(str, self.entries)).encode(), b"".join(self._dictionary.save())))
        if not self.failing_saves:
            return state
        self.failing_saves -= 1
        if self.failing_saves % 2:
            return _first_half(state)
        raise Rejected("save")

    def load(self, state: bytes) -> None:
        """Replace the state."""
        numbers, _, dictionary = state.partition(b"|")
        self.entries, self._model = list(map(int, numbers.split())), {}
        self._dictionary.load(dictionary)
        for number in self.entries:
            if number > 0:
                _change(self._model, number)


def _change(model: dict[Key, int], number: int) -> tuple[bytes, bool]:
    """Apply a write to the model. Return the same write for a dictionary, and the result that it must have."""
    key, verb = number % KEYS, VERBS[number // KEYS % len(VERBS)]
    was_present = key in model
    if verb == "clear":
        model.clear()
        return CLEAR, True
    if verb == "update":
        entries: dict[Key, int] = {key: number, KEYS: number}
        model.update(entries)
        return changes(entries, 1000)[0], True
    if verb == "delete":
        model.pop(key, None)
        return change(key, MISSING), was_present
    if verb == "set":
        model[key] = number
        return change(key, number), was_present
    if is_expected := model.get(key) == number - KEYS:
        model[key] = number
    return change_if(key, number - KEYS, number), is_expected


def _first_half(state: bytes) -> Iterator[bytes]:
    yield state[: len(state) // 2]
    raise Rejected("save")
