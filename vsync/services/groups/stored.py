"""What a node stores about replicated states for its next start. The states themselves are not in it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgpack

from vsync.formats.state_files import upgraded_replicas
from vsync.helpers.shapes import COUNT, either, fits, unpacked
from vsync.services.groups.epochs import KNOWLEDGE, NO_EPOCH, Knowledge
from vsync.services.groups.last_claims import Claims
from vsync.services.groups.messages import EPOCH, HISTORY
from vsync.services.groups.places import FILE_PLACES

VERSION = 2  #: of the stored format. A node ignores a file of a version that it does not know

_RECORD = (str, EPOCH, EPOCH, [COUNT], [COUNT], HISTORY)
_FIELDS = ([(str, range(1 << 31))], either(None, COUNT), KNOWLEDGE, [_RECORD])
_SHAPE = (range(VERSION, VERSION + 1), *_FIELDS, [(str, FILE_PLACES)])


@dataclass(slots=True)
class StoreReplicas:
    """An output of the core: store this for the next start. The node continues if that fails."""

    content: bytes
    sync: bool = False  #: the next output waits until the previous content can no longer be read after a crash


class Expected(NamedTuple):
    """A replica that will reconnect."""

    group: str
    pid: int  #: 0 if the process is remote or unknown


class Stored(NamedTuple):
    """A running node stores ``expected``, ``files`` and ``claims``. A graceful stop adds the rest."""

    expected: Sequence[Expected] = ()
    ring_seq: int | None = None  #: of the node's state record; a later ring makes the rest invalid
    knowledge: Knowledge = Knowledge()
    records: Sequence[Any] = ()  #: see ``Epochs.stored_rows``
    files: Sequence[tuple[str, int]] = ()  #: group and number of this node's places of snapshot files
    claims: Claims = Claims()
    is_of_former_release: bool = False  #: The last process may have run 0.6.0. This is not in the file.

    def encode(self) -> bytes:
        """Return the bytes to store."""
        records = list(self.records)
        if self.claims != Claims():  # as a record without a name and without keepers
            records.append(("", NO_EPOCH, NO_EPOCH, [], [], (NO_EPOCH, self.claims.encode(), NO_EPOCH, [])))
        fields = self.expected, self.ring_seq, self.knowledge, records
        packed: bytes = msgpack.packb((VERSION, *fields, self.files), default=sorted)
        return packed

    @classmethod
    def decode(cls, content: bytes) -> Stored:
        """Reverse ``encode``. Raises ``ValueError``."""
        fields = upgraded_replicas(unpacked(content, (...,)))
        if not fits(fields, _SHAPE):
            raise ValueError("it has an unknown form")
        _, expected, ring_seq, knowledge, records, files = fields
        stored = cls([Expected(*row) for row in expected], ring_seq, Knowledge.from_row(knowledge), records, files)
        if records and not records[-1][0]:
            *_, (_, claims, _, _) = records[-1]
            return stored._replace(records=records[:-1], claims=Claims.decode(claims))
        return stored
