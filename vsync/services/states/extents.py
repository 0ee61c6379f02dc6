"""How far a copy of a state reaches, and whether it has the confirmed writes of another one.

Counting entries is not enough: a node that was cut off may have unconfirmed entries at indexes where the others
have confirmed different ones. So copies are compared by their last batches. A writer sends its next batch only
after the previous one is confirmed, and members and checkpoints have only confirmed ones.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from vsync.helpers.shapes import COUNT

#: A member remembers so many batches, which fit into its report. It overlooks an earlier difference only if all are
#: from different writers, and each was repeated at the same index in another view.
BATCHES_KEPT = 16
SEEN_KEPT = 16  #: copies of one state. All members of a ring must have the same value

Batch = tuple[int, bytes, int]  #: its index, its writer and its serial
BATCHES = [(COUNT, bytes, COUNT)]
EXTENT = ((COUNT, COUNT, COUNT), COUNT, COUNT, COUNT, BATCHES)


class Extent(NamedTuple):
    """One copy of a state."""

    generation: tuple[int, int, int]
    last: int  #: the index of its last entry
    confirmed: int  #: The entries up to here are known to be confirmed.
    forgotten: int = (
        0  #: ``batches`` has the last one of each writer, unless that is at most here or ``confirmed``.
    )
    #: Those of a member that is still reading the log may be confirmed ones after ``last``.
    batches: tuple[Batch, ...] = ()

    @classmethod
    def decode(cls, fields: Any) -> Extent:
        """Take a value with the shape ``EXTENT``."""
        generation, last, confirmed, forgotten, batches = fields
        return cls(tuple(generation), last, confirmed, forgotten, tuple(map(tuple, batches)))

    def includes(self, other: Extent) -> bool | None:
        """Return whether it has all confirmed writes of another copy in its generation, or ``None`` if unknown.

        If it lacks a batch of a confirmed copy, that copy has all of its confirmed writes.
        """
        if other.last <= self.confirmed:
            return True
        own = {writer: (serial, index) for index, writer, serial in self.batches}
        is_known = other.last <= self.last
        for index, writer, serial in sorted(other.batches, reverse=True):
            found = own.get(writer)
            if index <= self.confirmed or (found is not None and found[0] > serial):
                break  # it has this batch as a confirmed one, and so all that precedes it
            if found != (serial, index):
                if index <= other.last and (found is not None or index > self.forgotten):
                    return False
                is_known = False
        return is_known or None


def furthest(copies: Iterable[Extent]) -> list[Extent]:
    """Return what must be recorded of the copies that were seen. Leaving one out is safe."""
    kept: list[Extent] = []
    for copy in sorted(set(copies), key=lambda each: (each.generation, each.confirmed, each), reverse=True):
        if not any(each.generation == copy.generation and each.confirmed >= copy.last for each in kept):
            kept.append(copy._replace(batches=tuple(each for each in copy.batches if each[0] > copy.confirmed)))
    return list(dict.fromkeys(kept))[:SEEN_KEPT]
