"""Everything about a copy except the program's state. It is part of the stored format, so its fields are fixed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, cast

from vsync.helpers.shapes import COUNT, PAIR
from vsync.replication.messages import EPOCH, Epoch, place_of
from vsync.replication.verdicts import VERDICTS
from vsync.replication.writers import unpack_result


class Position(NamedTuple):
    """A copy that is restored from this is the same as one whose member has lost its connection."""

    generation: str
    epoch: Epoch
    seen: str
    has_gap: bool
    skipped: bool  #: the gap may begin between two messages with the position ``seen``
    version: int  #: the highest one among its writes
    mark: bytes
    length: int
    lengths: Sequence[tuple[Epoch, int]]
    writers: tuple[Any, Any, int]  #: the present and the departed ones, and ``Writers.complete_after``
    verdicts: tuple[Any, ...]
    unsettled: tuple[Any, ...]  #: see ``Applier.unsettled``
    tail: Sequence[tuple[Any, ...]]


def _is_seq(value: object) -> bool:
    try:
        return type(value) is str and bool(place_of(value))
    except ValueError:
        return False


def _is_result(value: object) -> bool:
    try:
        unpack_result(cast(bytes, value))
    except (ValueError, TypeError):
        return False
    return type(value) is bytes


_ROWS = [(PAIR, bytes, int, [(int, [_is_result])])]
_BATCH = (PAIR, _is_seq, EPOCH, bytes, int, int, [bytes], COUNT)
_UNSETTLED = (COUNT, [(_BATCH, COUNT, [_is_result])], [COUNT], [_BATCH])
POSITION = (
    str, EPOCH, _is_seq, bool, bool, COUNT, bytes, COUNT, [(EPOCH, int)], (_ROWS, _ROWS, int), VERDICTS, _UNSETTLED,
    [_BATCH],
)  # fmt: skip
