"""One member's copy of the state, and where it stands in the history of all copies.

Writes are SAFE messages. One that is delivered in a regular view is at all nodes, so every copy that goes on from
there has it: it is applied at once, and confirmed. One behind a transitional view may be at some nodes only, so it
waits in the *tail*. The member whose claim begins the next epoch decides: its tail counts. Thus no copy ever shows
a write that is taken back.

The *mark* is a digest of the places of all applied writes. A copy goes on in the new epoch if it reaches the mark
of that member with a part of its own tail. Otherwise it needs a transfer.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgpack

from vsync.client.events import Claim, View
from vsync.errors import ResultLost
from vsync.helpers.shapes import PAIR, unpacked
from vsync.replication.messages import EPOCH, NO_EPOCH, Batch, Epoch, Key
from vsync.types import RingId

__all__ = ["Copy", "Event", "Failed", "Machine"]

EPOCHS_KEPT = 256  #: by which a copy that is replaced can tell whether its own writes are in the other one

Event = View | Claim | Batch
_HEAD = (str, EPOCH, bytes, int, [(EPOCH, int)], [(PAIR, bytes, int, [(int, tuple)])])
_PLAIN = (type(None), bool, int, float, str, bytes)


class Machine(NamedTuple):
    """The functions of the program."""

    apply: Callable[[bytes], Any]
    save: Callable[[], bytes | Iterable[bytes]]
    load: Callable[[bytes], object]


class Failed(NamedTuple):
    """In place of a result: ``apply`` has raised this."""

    error: Exception


@dataclass(slots=True)
class _Writer:
    """What a member must learn about its own writes if it gets them by a transfer."""

    name: bytes
    last: int = 0  #: number of its last applied batch
    results: dict[int, list[Any]] = field(default_factory=dict)  #: by batch


class Copy:
    """``name`` is this member's own, and unique. ``applied`` is told the number and the results of its batches."""

    def __init__(self, machine: Machine, name: bytes, applied: Callable[[int, list[Any]], None]) -> None:
        self.generation = ""  #: empty while it has no state
        self.epoch = NO_EPOCH
        self.ring = ""  #: the ring of that epoch; empty if another epoch has followed
        self.length = 0  #: applied batches
        self._machine, self._name, self._applied = machine, name, applied
        self._mark = name  # no other member can go on from an initial state, which is this program's
        self._tail: list[Batch] = []
        self._transitional = False
        self._writers: dict[Key, _Writer] = {}
        self._lengths: dict[Epoch, int] = {}  #: after the last write of each epoch, the oldest first

    def claim_data(self, anew: bool) -> bytes:
        """Return what a claim tells the other copies. ``anew``: it begins a generation."""
        packed: bytes = msgpack.packb(("" if anew else self.generation, self._marks()[-1]))
        return packed

    def follow(self, event: Event) -> None:
        """Take the next event of the group."""
        if isinstance(event, Batch):
            if event.epoch == self.epoch and event.seq.partition(":")[0] == self.ring:
                self._tail.append(event) if self._transitional else self._apply(event)
        elif isinstance(event, View):
            self._transitional = event.transitional
            self._forget_writers(event)
        elif event.accepted:
            self._begin(event)

    def _begin(self, claim: Claim) -> None:
        try:
            generation, mark = unpacked(claim.data, (str, bytes))
            shared = self._marks().index(mark)
        except ValueError:
            self.ring = ""
            return
        self.epoch, self.ring = claim.epoch, str(RingId(*claim.epoch[:2]))
        self.generation = generation or f"{self.ring}:{claim.epoch[2]}"
        self._tail = self._tail[:shared]
        if not self._transitional:
            tail, self._tail = self._tail, []
            for batch in tail:
                self._apply(batch)

    def _marks(self) -> list[bytes]:
        """Return the mark now, and after each batch of the tail."""
        marks = [self._mark]
        for batch in self._tail:
            marks.append(_next_mark(marks[-1], batch))
        return marks

    def _apply(self, batch: Batch) -> None:
        results: list[Any] = []
        apply = self._machine.apply
        for write in batch.writes:
            try:
                results.append(apply(write))
            except Exception as error:  # noqa: BLE001 - it is the writer's result, and alike at all copies
                results.append(Failed(error))
        if results:
            self._mark, self.length = _next_mark(self._mark, batch), self.length + 1
            self._note(batch, results)
        if batch.writer == self._name:
            self._applied(batch.number, results)

    def _note(self, batch: Batch, results: list[Any]) -> None:
        self._lengths[batch.epoch] = self.length
        if len(self._lengths) > EPOCHS_KEPT:
            del self._lengths[next(iter(self._lengths))]
        writer = self._writers.get(batch.sender)
        if writer is None or writer.name != batch.writer:
            writer = self._writers[batch.sender] = _Writer(batch.writer)
        writer.last, writer.results[batch.number] = batch.number, results
        for number in [number for number in writer.results if number <= batch.answered]:
            del writer.results[number]

    def _forget_writers(self, view: View) -> None:
        """A writer has ended if it has left by itself, or if its node is here without it."""
        ended = {(process.node, process.session) for process in view.left if process.reason != "nodedown"}
        if view.parts:
            nodes, members = {p.node for p in view.members}, {(p.node, p.session) for p in view.members}
            ended |= {key for key in self._writers if key[0] in nodes and key not in members}
        for key in ended:
            self._writers.pop(key, None)

    # -- transfers, which begin where the tail is empty

    def save(self) -> tuple[bytes, bytes | Iterable[bytes]]:
        """Return where this copy stands, and the program's state."""
        writers = [
            (key, writer.name, writer.last, [(n, list(map(_packed, row))) for n, row in writer.results.items()])
            for key, writer in self._writers.items()
        ]
        row = self.generation, self.epoch, self._mark, self.length, list(self._lengths.items()), writers
        return msgpack.packb(row), self._machine.save()

    def load(self, head: bytes, state: bytes) -> bool:
        """Become the saved copy. Return whether it has all that this one has applied, as far as that is known."""
        generation, epoch, mark, length, lengths, writers = unpacked(head, _HEAD)
        self._machine.load(state)
        own, self._lengths = self._lengths, dict(lengths)
        self.generation, self.epoch, self._mark, self.length = generation, epoch, mark, length
        self.ring, self._tail, self._transitional = str(RingId(*epoch[:2])), [], False
        self._writers = {
            key: _Writer(name, last, {number: list(map(_unpacked, row)) for number, row in results})
            for key, name, last, results in writers
        }
        if not own or (len(lengths) == EPOCHS_KEPT and max(own) < min(self._lengths)):
            return True
        return own[max(own)] <= self._lengths.get(max(own), 0)

    def own_results(self) -> Iterable[tuple[int, list[Any]]]:
        """Return this member's batches that the copy has: number and results."""
        own = [writer for writer in self._writers.values() if writer.name == self._name]
        return [pair for writer in own for pair in sorted(writer.results.items())]


def _next_mark(mark: bytes, batch: Batch) -> bytes:
    return hashlib.blake2b(mark + batch.seq.encode(), digest_size=16).digest() if batch.writes else mark


def _packed(result: Any) -> bytes:
    """Only a value that comes back as it was can travel."""
    try:
        packed: bytes = msgpack.packb(result) if type(result) in _PLAIN else b""
    except (ValueError, OverflowError):
        return b""
    return packed


def _unpacked(packed: bytes) -> Any:
    if packed:
        return msgpack.unpackb(packed)
    return Failed(ResultLost("the write was done while this member was cut off; read the state to see its effect"))
