"""The stored format *replica snapshot 1*, of the copies that members of 0.6.0 have saved, and of exports::

    "vsync replica snapshot 1\\n"
    "good" or "used"    overwritten in place, so the checksum omits it
    8 bytes             the length of the head, big-endian
    head                msgpack of (name of the state, cluster, ``Position`` or nil)
    state               what ``save`` returned
    32 bytes            SHA-256

A file is *used* if its owner has run since, and has not saved again. One without a position has no state, and only
shows that its owner has had a copy.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, BinaryIO, NamedTuple

import msgpack

from vsync.errors import SnapshotError
from vsync.helpers.shapes import COUNT, PAIR, either, unpacked
from vsync.replicas.link import Place, Rank

VERSION = 1
EXPORTED = b"exported"  #: the mark of an export. Release 0.6.0 replaces it with its first write

_TITLE = b"vsync replica snapshot %d\n" % VERSION
_ANY_TITLE = re.compile(rb"vsync replica snapshot ([1-9][0-9]*)\n")
_GOOD, _USED = b"good", b"used"
_NUMBER_BYTES, _CHECKSUM_BYTES = 8, 32
_PREFIX_BYTES = len(_TITLE) + len(_GOOD) + _NUMBER_BYTES
_SEQ = re.compile(r"([0-9]+)\.([0-9a-f]+):([0-9]+)(?:\.([0-9]+))?")


class Batch(NamedTuple):
    """Writes of one member."""

    sender: tuple[int, int]
    seq: str  #: of its message
    epoch: Place
    writer: bytes
    number: int
    answered: int
    writes: Sequence[bytes]
    version: int


class Position(NamedTuple):
    """Where a copy stood in the history of its group."""

    generation: str
    epoch: Place  #: the place of the last claim that it has followed
    seen: str  #: It has every write up to this message, without its tail.
    has_gap: bool  #: It may have missed writes of its own epoch.
    skipped: bool  #: The gap may begin between two messages with the position ``seen``.
    version: int  #: the highest one among its writes
    mark: bytes  #: a digest of the places of its writes
    length: int  #: in batches
    lengths: Any
    writers: Any
    verdicts: tuple[int, int, bytes, Any]  #: The third field is a digest of those that a write has raised.
    #: Its last two fields: the writes that have raised without a verdict, and the batches that are queued.
    unsettled: tuple[int, Any, Sequence[int], Sequence[Any]]
    tail: Sequence[Any]  #: batches that came after a transitional view, so that they may or may not count


class Snapshot(NamedTuple):
    """A file that was read."""

    name: str
    cluster: str
    is_used: bool
    position: Position | None
    state: bytes = b""

    @property
    def rank(self) -> Rank:
        """How new it is."""
        if self.position is None:
            return "", (0, 0, 0), 0, False
        return self.cluster, self.position.epoch, self.position.length, self.position.mark == EXPORTED


def place_of(seq: str) -> tuple[int, int, int, int]:
    """Return the place of a message in a form that can be compared."""
    found = _SEQ.fullmatch(seq)
    assert found is not None
    return int(found[2], 16), int(found[1]), int(found[3]), int(found[4] or 0)


def _is_seq(value: object) -> bool:
    return type(value) is str and bool(_SEQ.fullmatch(value))


_EPOCH = (COUNT, COUNT, COUNT)
_BATCHES = [(PAIR, _is_seq, _EPOCH, bytes, int, int, [bytes], COUNT)]
_POSITION = (
    str, _EPOCH, _is_seq, bool, bool, COUNT, bytes, COUNT, tuple, tuple, (int, int, bytes, tuple),
    (COUNT, tuple, [COUNT], _BATCHES), _BATCHES,
)  # fmt: skip


def read(path: str, with_state: bool) -> Snapshot | None:
    """Return ``None`` if the file is corrupt. Only with the state is the checksum verified. Raises ``OSError``."""
    if not os.path.isfile(path):
        raise SnapshotError(f"the snapshot {path!r} is not a regular file")
    with open(path, "rb") as file:
        try:
            return _parse(path, file, with_state)
        except (ValueError, TypeError):
            return None


def _parse(path: str, file: BinaryIO, with_state: bool) -> Snapshot:
    size, prefix = os.fstat(file.fileno()).st_size, file.read(_PREFIX_BYTES)
    if (title := _ANY_TITLE.match(prefix)) and title[0] != _TITLE:
        raise SnapshotError(
            f"the snapshot {path!r} has format {int(title[1])}, which needs a newer release of vsync"
        )
    mark, length = prefix[len(_TITLE) : -_NUMBER_BYTES], prefix[-_NUMBER_BYTES:]
    state_bytes = size - _PREFIX_BYTES - int.from_bytes(length) - _CHECKSUM_BYTES
    if not title or mark not in (_GOOD, _USED) or state_bytes < 0:
        raise ValueError("it is truncated, or not a snapshot")
    head, state = file.read(int.from_bytes(length)), file.read(state_bytes if with_state else 0)
    checksum = hashlib.sha256(_TITLE + length + head)
    checksum.update(state)
    if with_state and checksum.digest() != file.read():
        raise ValueError("its checksum is wrong")
    name, cluster, fields = unpacked(head, (str, str, either(None, _POSITION)))
    return Snapshot(name, cluster, mark == _USED, fields and Position(*fields), state)


def exported(
    name: str, cluster: str, place: Place, version: int, state: Iterable[bytes], queued: Sequence[Sequence[bytes]]
) -> Iterator[bytes]:
    """Return the contents of a file with this state, followed by these batches of writes.

    It is marked as used, so 0.6.0 continues from it only after ``resume``. With the present ring as its ``place``,
    that release then prefers it to the files from before the import.
    """
    seq = f"{place[1]}.{place[0]:x}:{place[2]}"
    # Release 0.6.0 cannot save a writer whose batches are all answered, so the number is above ``answered``.
    batches = [Batch((0, 0), seq, place, b"", 1, 0, writes, 0) for writes in queued]
    position = Position(
        seq, place, seq, True, False, version, EXPORTED, len(batches), (), ((), (), 0), (0, 0, b"", ()),
        (0, (), (), batches), (),
    )  # fmt: skip
    head, checksum = msgpack.packb((name, cluster, position)), hashlib.sha256(_TITLE)
    yield _TITLE + _USED
    for chunk in chain((len(head).to_bytes(_NUMBER_BYTES), head), state):
        checksum.update(chunk)
        yield chunk
    yield checksum.digest()
