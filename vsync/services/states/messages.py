"""The ordered messages about states: the tag, then msgpack of (view, number, kind, name, fields).

A message counts only in the view that it names. ``number`` lets its sender find the request that has caused it.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, PAIR, either, fits
from vsync.services.states.extents import EXTENT
from vsync.services.states.limits import VALUES

#: No installed service may have this tag.
TAG = 0
WRITE, VERDICT, CLAIM, PIECE, SEAL, BEGIN, RESUME, DISCARD, DELETE, ACCEPT, MARKS = range(11)
#: A node of 0.7.0 would skip these kinds, and its catalog would differ. So no member of the view may be one.
SET_ACCESS, SET_LIMITS, WITH_SEEN, REPLACE = 11, 12, 13, 14

#: Begins the id of an upload that will replace its state. Nodes delay writes meanwhile, or a busy state could never
#: be saved completely. That is only a hint: REPLACE has the condition.
REPLACING = b"replace:"
#: The id of a claim without an upload, by which an operator chooses the owner for the member that stores a state.
RESERVED = b"reserved:owner"

Place = tuple[int, int, int]  #: the id of a ring, and a position in it
NOWHERE: Place = (0, 0, 0)
PLACE = (COUNT, COUNT, COUNT)
ACCESS = (COUNT, COUNT, range(0o1000))


def is_list_of_bytes(value: Any) -> bool:
    """A shape that takes no step in Python for each item."""
    return type(value) in (tuple, list) and set(map(type, value)) <= {bytes}


_BEGIN = (bytes, COUNT, COUNT, COUNT, PLACE, bool, bool, str)
#: The fields are the arguments of the method of ``Catalog`` with that name.
_FIELDS = {
    WRITE: (PLACE, bytes, COUNT, COUNT, COUNT, is_list_of_bytes),
    VERDICT: (PLACE, COUNT, COUNT, [COUNT], str),
    CLAIM: (PLACE, COUNT, bytes, bytes, PAIR, ACCESS),
    PIECE: (bytes, COUNT, bytes),
    SEAL: (bytes, COUNT, COUNT),
    BEGIN: _BEGIN,
    RESUME: (PLACE, PLACE),
    DISCARD: (bytes,),
    DELETE: (PLACE, PLACE, bool),
    ACCEPT: (COUNT,),
    MARKS: ([(str, PLACE)], bool),
    SET_ACCESS: (PLACE, ACCESS),
    SET_LIMITS: (VALUES,),
    WITH_SEEN: ([EXTENT], lambda kind: type(kind) is int and kind in (BEGIN, RESUME, ACCEPT, REPLACE), tuple),
    REPLACE: ((PLACE, COUNT), either(None, ACCESS), *_BEGIN),
}
_HEAD = (PAIR, COUNT, range(len(_FIELDS)), str, tuple)


class Message(NamedTuple):
    """One ordered message."""

    view: tuple[int, int]
    number: int
    kind: int
    name: str
    fields: tuple[Any, ...]

    def encode(self) -> bytes:
        """Return the payload."""
        packed: bytes = msgpack.packb(self)
        return bytes([TAG]) + packed

    @classmethod
    def decode(cls, payload: bytes) -> Message | None:
        """Return ``None`` if the bytes make no sense. All members skip those alike."""
        try:
            row = msgpack.unpackb(memoryview(payload)[1:], use_list=False)
        except Exception:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
            return None
        return cls(*row) if fits(row, _HEAD) and _are_fields(row[2], row[4]) else None


def _are_fields(kind: int, fields: tuple[Any, ...]) -> bool:
    return fits(fields, _FIELDS[kind]) and (kind != WITH_SEEN or _are_fields(fields[1], fields[2]))
