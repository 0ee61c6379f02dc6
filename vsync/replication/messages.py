"""What the members of a replicated state send to their group: msgpack of (kind, fields…).

A *round* is the time from a view or an accepted claim to the next of either. Messages about a transfer that has not
begun name their round, and count only in it.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, PAIR, fits

__all__ = [
    "ACK", "EPOCH", "FETCH", "NEED", "NO_EPOCH", "OFFER", "PIECE", "RESUME", "WRITES", "Batch",
    "Epoch", "Key", "decode", "encode",
]  # fmt: skip

WRITES, NEED, OFFER, FETCH, PIECE, ACK, RESUME = range(7)

Key = tuple[int, int]  #: node and session of a member
Epoch = tuple[int, int, int]  #: the place of an accepted claim: sequence and representative of its ring, position
NO_EPOCH: Epoch = (0, 0, 0)
EPOCH = (COUNT, COUNT, COUNT)

_SHAPES = {
    WRITES: (EPOCH, bytes, int, int, tuple),  # see ``Batch``
    NEED: (str, EPOCH, int),  # round; epoch and length of the copy that the sender has
    OFFER: (str, PAIR),  # round, the member in need
    FETCH: (str, PAIR),  # round, the member whose offer is taken
    PIECE: (str, int, bytes),  # transfer, section of the state, data
    ACK: (str, bool),  # transfer, whether it is to go on
    RESUME: (str,),  # round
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
