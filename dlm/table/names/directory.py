"""What the table knows about one name: where its locks are recorded, and the fencing tokens of a private name.

A name is *private* while one node, its master, uses it alone: only the master knows the locks. It is *shared* when
all members know them. In between, in *handover*, the master is about to send them.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Any

from dlm.table import constants
from dlm.table.grants.lock import Key
from dlm.table.grants.resource import Context, Resource
from dlm.table.messages import Op
from vsync.types.views import RingId


class Placement(IntEnum):
    """Where the locks of a name are recorded. An unused name has no entry at all."""

    PRIVATE = 0
    SHARED = 1
    HANDOVER = 2


_PLACEMENTS = tuple(Placement)  # by number, which is faster than a call of the class
PRIVATE, SHARED, HANDOVER = _PLACEMENTS  # Python 3.11 is slow to look up a member of an enum

#: A thin name (``dlm.table.names.packing``): the first fencing token of its block, the size of the block, how many
#: tokens were taken, and the arguments of ``Lock`` if it has a lock.
Thin = tuple[int, int, int, tuple[Key, int, int, None, int, str, int, int, int] | None]

GROWTH = 8  #: a master asks for a block of so many times the size of its last one


class FenceReserve:
    """The fencing tokens that a master may give out without a message.

    The reserve always has a token for each queued request, so ``take`` never finds it empty: an ordered operation
    of the master reserves more, and the master decides alone only if some are left over. All blocks were reserved
    during this ownership: tokens of an earlier one could be lower than some that others got since.
    """

    __slots__ = ("_blocks", "_last", "_lent", "block", "left", "refill_requested")

    def __init__(self) -> None:
        self._blocks: list[list[int]] = []
        self._last = 0  #: the token taken last
        self._lent = False  #: a client has taken several tokens at once
        self.block = 0  #: the size of the last block, apart from those for single operations
        self.left = 0
        self.refill_requested = False  #: a request for another block is in flight

    def add(self, first: int, count: int) -> None:
        """Add the tokens ``first .. first+count-1``, which are higher than all before."""
        self._blocks.append([first, first + count])
        self.left += count

    def refill(self, first: int, count: int) -> None:
        """The same for the first block, and for one that was asked for."""
        if count > max(self.block, self.left):  # the small rest would only cut a cached lock's tokens short
            self._blocks, self.left = [], 0
        self.add(first, count)
        self.block, self.refill_requested = count, False

    def take(self) -> int:
        """Return the next token."""
        block = self._blocks[0]
        number = self._last = block[0]
        block[0] += 1
        self.left -= 1
        if block[0] == block[1]:
            del self._blocks[0]
        return number

    def take_more(self, count: int, locks: int = 0) -> int:
        """Take up to ``count`` tokens that follow the last one. Return how many; enough for the ``locks`` stay."""
        self._lent = True
        block = self._blocks[0] if self._blocks else None
        if block is None or block[0] != self._last + 1:
            return 0
        given = max(0, min(count, block[1] - block[0], self.left - max(locks, self.block // 3)))
        block[0] += given
        self._last += given
        self.left -= given
        if block[0] == block[1]:
            del self._blocks[0]
        return given

    @property
    def is_low(self) -> bool:
        """True if it is time to ask for another block."""
        block = self.block
        return self.left <= block // 2 or (self._lent and self.left < block * 3 // 4)

    @property
    def next_block(self) -> int:
        """The size to ask for. So a name takes tokens in proportion to its use."""
        return min(self.block * GROWTH, constants.FENCE_BLOCK)

    def encode(self, base: int) -> tuple[Any, ...]:
        """Return a msgpack-able tuple. It has the distances of the tokens from ``base``, which are short."""
        blocks = tuple((first - base, end - first) for first, end in self._blocks)
        return self.refill_requested, blocks, self.block, self._lent

    @classmethod
    def decode(cls, row: tuple[Any, ...], base: int) -> FenceReserve:
        """The inverse of ``encode``."""
        fences = cls()
        for first, count in row[1]:
            fences.add(base + first, count)
        fences.refill_requested, _, fences.block, fences._lent = row
        return fences


class DirectoryEntry:
    """The entry of one name, at every node. The last fields exist at the master only and are not replicated."""

    __slots__ = ("change_number", "epoch", "fences", "owner", "packed", "placement", "postponed", "resource")

    def __init__(self, placement: Placement, owner: int, epoch: int, change_number: int = 0) -> None:
        self.placement = placement
        self.change_number = change_number  #: the last deferred change that was made to this name
        self.owner = owner  #: the master, also during the handover; 0 when shared
        self.epoch = epoch  #: position at which this ownership began
        self.postponed: Sequence[Op] = ()  #: handover: the operations ordered since, applied at its end
        self.resource: Resource | None = None  #: the locks; of a private name the master alone has them
        # ---- master only
        self.fences: FenceReserve | None = None
        #: The locks and ``fences`` in a compact form, instead of both (``dlm.table.names.packing``).
        self.packed: bytes | Thin | None = None

    @property
    def is_unused(self) -> bool:
        """True if this node has the contents of the name, and there is no lock in them."""
        if type(self.packed) is tuple:
            return self.packed[-1] is None
        return self.resource is not None and not self.resource.locks  # only names with locks are packed into bytes

    def postpone(self, op: Op) -> None:
        """During a handover: keep an ordered operation until its end."""
        if not isinstance(self.postponed, list):
            self.postponed = list[Op]()
        self.postponed.append(op)

    def encode(self, key: bytes) -> tuple[Any, ...]:
        """Return the replicated part, without private locks."""
        shared = self.resource if self.placement is SHARED else None
        run, contents = ((shared.run_node, shared.run), shared.encode()) if shared is not None else ((0, 0), None)
        waiting = tuple(tuple(op) for op in self.postponed) if self.postponed else ()
        return key, int(self.placement), self.owner, self.epoch, *run, waiting, contents

    @classmethod
    def decode(cls, row: tuple[Any, ...], context: Context, now: int) -> DirectoryEntry:
        """The inverse of ``encode``, for a node that owns nothing. Raises ``ValueError``."""
        entry = cls(_PLACEMENTS[row[1]], row[2], row[3])
        if row[6]:
            entry.postponed = [Op(op[0], op[1], RingId(*op[2]), *op[3:]) for op in row[6]]
        if row[7] is not None:
            entry.resource = Resource.decode(row[7], context, now, row[0])
            entry.resource.run_node, entry.resource.run = row[4], row[5]
        elif row[4] or row[5]:
            raise ValueError("corrupt lock table entry: a name that is not replicated has a usage counter")
        return entry
