"""What a node stores about replicated states for its next start. The states themselves are not in it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, either, unpacked
from vsync.services.groups.epochs import KNOWLEDGE, Knowledge
from vsync.services.groups.messages import EPOCH, HISTORY
from vsync.services.groups.places import FILE_PLACES

__all__ = ["Expected", "StoreReplicas", "Stored"]

#: Of the stored format. A node ignores a file of a version that it does not know. Version 2 appends ``files``, and
#: is written only if there are some.
VERSION = 2

_RECORD = (str, EPOCH, EPOCH, [COUNT], [COUNT], HISTORY)
_FIELDS = ([(str, range(1 << 31))], either(None, COUNT), KNOWLEDGE, [_RECORD])
_SHAPE = either((range(1, 2), *_FIELDS), (range(2, 3), *_FIELDS, [(str, FILE_PLACES)]))


@dataclass(slots=True)
class StoreReplicas:
    """An output of the core: store this for the next start. The node continues if that fails."""

    content: bytes


class Expected(NamedTuple):
    """A replica that will reconnect."""

    group: str
    pid: int  #: 0 if the process is remote or unknown


class Stored(NamedTuple):
    """A running node stores ``expected``, ``files`` and ``Epochs.claim_rows``. A graceful stop adds the rest."""

    expected: Sequence[Expected] = ()
    ring_seq: int | None = None  #: of the node's state record; a later ring makes the rest invalid
    knowledge: Knowledge = Knowledge()
    records: Sequence[Any] = ()  #: see ``Epochs.stored_rows``
    files: Sequence[tuple[str, int]] = ()  #: group and number of this node's places of snapshot files

    def encode(self) -> bytes:
        """Return the bytes to store."""
        packed: bytes = msgpack.packb((VERSION, *self) if self.files else (1, *self[:-1]), default=sorted)
        return packed

    @classmethod
    def decode(cls, content: bytes) -> Stored:
        """Reverse ``encode``. Raises ``ValueError``."""
        _, expected, ring_seq, knowledge, records, *files = unpacked(content, _SHAPE)
        return cls([Expected(*row) for row in expected], ring_seq, Knowledge.from_row(knowledge), records, *files)
