"""A file in which each client of a soak shows how far it is. So nobody has to read the notes during the run."""

from __future__ import annotations

import mmap
from pathlib import Path

_BEGAN, _SERVED, _ROUNDS = range(3)
_WORDS = 3


class Board:
    """Each client writes only its own row. Times are in µs of the boot clock."""

    def __init__(self, folder: Path, clients: int) -> None:
        with open(folder / "board", "a+b") as file:
            file.truncate(8 * _WORDS * clients)
            self._words = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def begin(self, client: int, now: int) -> None:
        """The client begins a round."""
        self._words[_WORDS * client + _BEGAN] = now

    def end(self, client: int, served: bool) -> None:
        """The round is over. ``served``: the client got what it asked for."""
        row = _WORDS * client
        if served:
            self._words[row + _SERVED] = self._words[row + _BEGAN]
            self._words[row + _ROUNDS] += 1
        self._words[row + _BEGAN] = 0

    @property
    def rounds(self) -> list[int]:
        """By client: the number of rounds in which it was served."""
        return list(self._words[_ROUNDS::_WORDS])

    def waiting(self, before: int) -> list[int]:
        """Return the clients that are still in a round which began before this time."""
        return [client for client, began in enumerate(self._words[_BEGAN::_WORDS]) if 0 < began < before]

    def unserved(self, since: int) -> list[int]:
        """Return the clients that were served in no round which began after this time."""
        return [client for client, began in enumerate(self._words[_SERVED::_WORDS]) if began <= since]
