"""One replicated state, as the nodes know it.

Its *log* is a sequence of numbered entries, each a batch of writes or a verdict (``vsync.replicas.applier``)::

    (index, writer, serial, version, writes)
    (index, b"", index of the last batch that it covers, text, the writes of that batch that have raised)

The newest entries are in the *tail*, and the others in blocks. A *checkpoint* is what a program's ``save`` has
returned after some entry, in blocks that are called *pieces*.

Invariants: a state that exists has one or two checkpoints, and every entry after the older one. The older one stays
because no checksum can tell whether ``save`` was right.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import Any, NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, PAIR, fits, unpacked
from vsync.services.groups.access import Access
from vsync.services.states.extents import Extent
from vsync.services.states.kinds import UNKNOWN, kind_of
from vsync.services.states.messages import ACCESS, NOWHERE, PLACE, Place
from vsync.store.blocks import size_of

LOG = b""  #: the owner of the blocks that have entries. Pieces are owned by the id of their upload


class Checkpoint(NamedTuple):
    """The state after the entry ``base``."""

    upload: bytes
    base: int
    logged: int  #: ``State.logged`` before that entry, or at it
    size: int
    extra: int  #: So many last pieces are not for ``load``. They have the writes that an imported file had queued.


@dataclass(slots=True)
class State:
    """A state without a checkpoint does not exist yet. It only holds the first upload."""

    access: Access
    generation: Place = NOWHERE  #: where it was created or resumed
    reloads: int = 0  #: how often a checkpoint was discarded. Programs that have loaded it must not continue
    is_resumed: bool = False
    doubt: str = ""  #: why confirmed writes may be missing
    version: int = 0  #: the highest one among its writes
    limit: int = 0  #: bytes that it may have, if that is more than the setting
    index: int = 0  #: of the last entry
    logged: int = 0  #: bytes of all batches so far
    decided: int = 0  #: the last batch that a verdict covers
    last_raised: int = 0  #: the last verdict that a write has raised
    #: The serial and the index of each recent writer's last batch, the oldest first.
    writers: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    forgotten: int = 0  #: the last batch of a writer that is no longer among them
    checkpoints: tuple[Checkpoint, ...] = ()  #: the older one first
    upload: bytes = b""  #: the id of the checkpoint that is being uploaded
    uploader: tuple[int, int] = (0, 0)  #: its node and session
    upload_logged: int = 0
    tail: bytes = b""
    #: The generation of 0.6.0 that an import has continued with all its writes. Programs go on seeing that one.
    continues: str = ""
    #: By owner: the keys, each with the index of its last entry or the number of the piece. Each is a row itself.
    blocks: dict[bytes, list[tuple[int, bytes]]] = field(default_factory=dict)

    @property
    def exists(self) -> bool:
        """True from its first checkpoint on."""
        return bool(self.checkpoints)

    @property
    def kind(self) -> str:
        """See ``vsync.services.states.kinds``."""
        return kind_of(self.checkpoints[-1].upload) if self.checkpoints else UNKNOWN

    @property
    def size(self) -> int:
        """The bytes of its newest checkpoint, or of what has been uploaded of the first one."""
        return self.checkpoints[-1].size if self.checkpoints else self.uploaded

    @property
    def uploaded(self) -> int:
        """The bytes of the unfinished upload."""
        return sum(map(size_of, self.keys_of(self.upload))) if self.upload else 0

    @property
    def unsaved(self) -> int:
        """The bytes of the writes since its newest checkpoint."""
        return self.logged - self.checkpoints[-1].logged if self.checkpoints else 0

    def extent(self) -> Extent:
        """Return how far it reaches, if it exists."""
        batches = tuple((index, writer, serial) for writer, (serial, index) in self.writers.items())
        return Extent(self.generation, self.index, self.checkpoints[-1].base, self.forgotten, batches)

    def keys_of(self, owner: bytes, after: int = -1) -> list[bytes]:
        """Return the keys of an upload's pieces, or of the blocks that have the entries after an index."""
        return [key for order, key in self.blocks.get(owner, ()) if order > after]

    def encode(self) -> bytes:
        """Return its row."""
        packed: bytes = msgpack.packb(_stored_fields(self))
        return packed

    @classmethod
    def decode(cls, row: bytes) -> State:
        """Reverse ``encode``, without ``blocks``. Raises ``ValueError``."""
        state = cls(*unpacked(row, _SHAPE))
        state.access, state.checkpoints = Access(*state.access), tuple(map(Checkpoint._make, state.checkpoints))
        return state


def _are_writers(value: Any) -> bool:
    return type(value) is dict and all(type(key) is bytes and fits(last, PAIR) for key, last in value.items())


_stored_fields = attrgetter(*(each.name for each in fields(State) if each.name != "blocks"))
_SHAPE = (
    ACCESS, PLACE, COUNT, bool, str, COUNT, COUNT, COUNT, COUNT, COUNT, COUNT, _are_writers, COUNT,
    [(bytes, COUNT, COUNT, COUNT, COUNT)], bytes, PAIR, COUNT, bytes, str,
)  # fmt: skip
