"""What the members of a replicated state send to their group: msgpack of (kind, fields…).

A *round* is the time from a view or an accepted claim to the next of either. Messages about a transfer that has not
begun name their round, and count only in it.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgpack

from vsync.client.events import Process
from vsync.helpers.shapes import COUNT, PAIR, either, fits

WRITES, NEED, OFFER, FETCH, PIECE, ACK, RESUME, STATUS, KEEP, FAILED, OUTCOME = range(11)
ANNOUNCE, REQUIRES = range(11, 13)

BACKLOG_BYTES = 32_000_000  #: of unapplied writes, beyond which a slow member fetches the state instead
BYTES_UNDER_WAY = 500_000  #: a member sends no further batch while it has so much unanswered

Key = tuple[int, int]  #: node and session of a member
Epoch = tuple[int, int, int]  #: the place of an accepted claim: sequence and representative of its ring, position
NO_EPOCH: Epoch = (0, 0, 0)
EPOCH = (COUNT, COUNT, COUNT)
Place = tuple[int, int, int, int]  #: of a message: as an epoch, and its number among those sent together
Raised = tuple[int, ...]  #: the indexes of the writes of a batch for which ``apply`` has raised

_SHAPES = {
    WRITES: (EPOCH, bytes, int, int, tuple),  # see ``Batch``
    NEED: (str, EPOCH, int),  # round; epoch and length of the copy that the sender has
    OFFER: (str, PAIR),  # round, the member in need
    FETCH: (str, PAIR),  # round, the member whose offer is taken
    PIECE: (str, int, bytes),  # transfer, section of the state, data
    ACK: (str, bool),  # transfer, whether it is to go on
    RESUME: (str,),  # round
    STATUS: (str, bytes, int, bool, bool, either(None, (*EPOCH, COUNT)), bytes, bool),  # see ``Status``
    KEEP: (bytes,),  # the closing member for which the sender keeps the state
    FAILED: (str, str),  # transfer, what ``save`` has raised; empty if the sender no longer has the state
    OUTCOME: (EPOCH, int, either(None, [int]), bool, str, int),  # see ``Outcome``
    ANNOUNCE: (EPOCH, COUNT),  # see ``Announcement``
    REQUIRES: (str, COUNT, [(PAIR, COUNT)]),  # transfer, version of the state, ``Copy.announced``
}


class Batch(NamedTuple):
    """Writes of one member. A batch without any only finds its place in the order."""

    sender: Key
    seq: str  #: of its message
    epoch: Epoch  #: it counts only in this one
    writer: bytes  #: a restarted node gives the same ``sender`` to another one
    number: int
    answered: int  #: the writer needs no results up to this number
    writes: tuple[bytes, ...]
    version: int = 0  #: from the announcement that preceded it


class Announcement(NamedTuple):
    """The version of a member's next batch. Later batches of that epoch with this version need no announcement."""

    sender: Key
    seq: str
    epoch: Epoch
    version: int


class Status(NamedTuple):
    """A member's first message in each round. It sends another when a field changes."""

    round: str
    name: bytes
    version: int  #: of its program
    closing: bool
    finished: bool  #: it is closing, and all its writes are answered
    seen: Place | None  #: how far its copy goes; ``None`` while it is current
    fingerprint: bytes  #: of a copy that is not current
    gave_up: bool  #: all members need the state, and this one cannot prove that its copy is the newest


class Outcome(NamedTuple):
    """A report or a verdict on a batch, as ``applier`` describes."""

    sender: Process
    seq: str
    epoch: Epoch  #: it counts only in this one
    length: int  #: of a copy after that batch
    raised: Raised | None  #: ``None`` if the sender does not know
    final: bool  #: it is a verdict
    error: str  #: the type of the first exception
    after: int  #: the sender knew the verdicts up to this length


def place_of(seq: str) -> Place:
    """Return ``Message.seq`` in a form that can be compared."""
    ring, _, rest = seq.partition(":")
    representative, _, sequence = ring.partition(".")
    position, _, number = rest.partition(".")
    return int(sequence, 16), int(representative), int(position), int(number or 0)


def is_batch(data: bytes) -> bool:
    """True for a WRITES message, without decoding it."""
    return data[:2] == b"\x96\x00"


def may_be_skipped(data: bytes) -> bool:
    """True for WRITES and OUTCOME, whose effects a slow member can get by a transfer instead."""
    return data[:2] in (b"\x96\x00", b"\x97\x0a")


def backlog_limit(members: int) -> int:
    """Return how many bytes of writes may wait for a member.

    It exceeds what all members can have unanswered, so the one that is furthest ahead never drops any.
    """
    return max(BACKLOG_BYTES, members * 4 * BYTES_UNDER_WAY)


def encode(kind: int, *fields: Any) -> bytes:
    """Return a message."""
    packed: bytes = msgpack.packb((kind, *fields))
    return packed


def decode(data: bytes) -> tuple[int, tuple[Any, ...]] | None:
    """Return kind and fields, or ``None`` if the bytes make no sense. All members skip those alike."""
    try:
        row = msgpack.unpackb(data, use_list=False)
        kind, fields = row[0], row[1:]
        good = fits(fields, _SHAPES[kind]) and (kind != WRITES or set(map(type, fields[4])) <= {bytes})
    except Exception:  # noqa: BLE001 - whatever another program's bytes do to the decoder
        return None
    return (kind, fields) if good else None
