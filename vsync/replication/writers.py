"""The results of each member's latest writes.

They travel with the state. So a member that was cut off or disconnected learns which of its unanswered writes were
applied, and sends only the others again.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgpack

from vsync.client.events import View
from vsync.errors import ResultLost
from vsync.helpers.shapes import PAIR
from vsync.replication.messages import Batch, Key
from vsync.replication.peers import key_of

DEPARTED_KEPT = 256  #: writers whose session has ended without ``close``, and which may reconnect
ROWS = [(PAIR, bytes, int, [(int, tuple)])]  #: the shape of ``Writers.rows``
_PLAIN = (type(None), bool, int, float, str, bytes)


class Failed(NamedTuple):
    """In place of a result: ``apply`` has raised this."""

    error: Exception


@dataclass(slots=True)
class _Writer:
    key: Key
    length: int = 0  #: of the copy after its last batch, or more
    results: dict[int, list[Any]] = field(default_factory=dict)  #: by batch


class Writers:
    """Writers are known by their names, because their sessions change."""

    def __init__(self) -> None:
        self.complete_after = 0  #: no writer of a later batch was forgotten, unless it has closed
        self._present: dict[bytes, _Writer] = {}  #: also those at nodes that are out of sight
        self._departed: dict[bytes, _Writer] = {}

    def note(self, batch: Batch, length: int, results: list[Any]) -> None:
        """Keep the results of a batch, and drop those that its writer has received."""
        writer = self._present.get(batch.writer)
        if writer is None:
            writer = self._present[batch.writer] = self._departed.pop(batch.writer, _Writer(batch.sender))
        writer.key, writer.length, writer.results[batch.number] = batch.sender, length, results
        for number in [number for number in writer.results if number <= batch.answered]:
            del writer.results[number]

    def on_view(self, view: View) -> None:
        """A session has ended if its node says so, is here without it, or has given its number to another."""
        reasons = {key_of(process): process.reason for process in (*view.left, *view.joined)}
        nodes, members = {process.node for process in view.members}, set(map(key_of, view.members))
        for name, writer in list(self._present.items()):
            reason = reasons.get(writer.key)
            node_is_here_without_it = writer.key[0] in nodes and writer.key not in members
            if reason in ("leave", "procdown", "join") or node_is_here_without_it:
                self._departed[name] = self._present.pop(name)
        while len(self._departed) > DEPARTED_KEPT:
            forgotten = self._departed.pop(next(iter(self._departed)))
            self.complete_after = max(self.complete_after, forgotten.length)

    def forget(self, name: bytes) -> None:
        """This writer is closing, and has all its answers."""
        self._present.pop(name, None)
        self._departed.pop(name, None)

    def results_of(self, name: bytes) -> list[tuple[int, list[Any]]]:
        """Return the numbers and results of a writer's latest batches."""
        writer = self._present.get(name) or self._departed.get(name)
        return sorted(writer.results.items()) if writer else []

    def rows(self, departed: bool) -> list[Any]:
        """Return the present or the departed writers, for a transfer."""
        return [
            (
                writer.key,
                name,
                max(writer.results),
                [(n, [*map(pack_result, row)]) for n, row in writer.results.items()],
            )
            for name, writer in (self._departed if departed else self._present).items()
        ]

    def load(self, present: Iterable[Any], departed: Iterable[Any], length: int, complete_after: int) -> None:
        """Take the ``rows`` of a copy of this length."""
        self._present, self._departed = _read(present, length), _read(departed, length)
        self.complete_after = complete_after


def lost_result() -> Failed:
    """Return what stands for a result that could not travel."""
    text = "the write was applied while this member was cut off, and apply may have raised; check the state"
    return Failed(ResultLost(text))


def _read(rows: Iterable[Any], length: int) -> dict[bytes, _Writer]:
    return {
        name: _Writer(key, length, {number: list(map(unpack_result, row)) for number, row in results})
        for key, name, _, results in rows
    }


def pack_result(result: Any) -> bytes:
    """Only a value that comes back as it was can travel."""
    try:
        packed: bytes = msgpack.packb(result) if type(result) in _PLAIN else b""
    except (ValueError, OverflowError):
        return b""
    return packed


def unpack_result(packed: bytes) -> Any:
    """Reverse ``pack_result``."""
    return msgpack.unpackb(packed) if packed else lost_result()
