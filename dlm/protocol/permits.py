"""What the library, the node and the table of a semaphore have in common: its names and its size."""

from __future__ import annotations

from struct import Struct
from typing import NamedTuple

MAX_PERMITS = 1024
SEMAPHORE_MARK = b"sem1"  #: begins the value block of a gate

#: Refusals: the request is void, and must be repeated; the semaphore is in use with another size. The first has its
#: name from the library of 0.7.0, which answers it with a recipe of plain locks.
FORMER_RECIPE, MISMATCH = "former_recipe", "mismatch"

PART_OF_PERMIT = b"/permits/"  #: of its name; a quick test that spares plain locks the work for semaphores

CALLER = Struct("!QQ")  #: the ``value`` of a waiting request: the transaction and the owner that have made it

_HANDLES = 1 << 41  #: above the owner numbers that the library chooses
_SIZES = 2 * MAX_PERMITS


def permit_name(gate: bytes, number: int) -> bytes:
    """Return the name of the lock that is a permit."""
    return b"%b/%d" % (gate, number)


def permits_of(value: bytes) -> int | None:
    """Return the number of permits from the value block of a gate. A resizable semaphore records none."""
    return int.from_bytes(value[4:], "big") if len(value) == 8 else None


class Size(NamedTuple):
    """How many permits a request expects.

    The gate's value block records the number, only to detect mistakes. A *resizable* request accepts any number.
    It records none, because programs that check the number would refuse it.
    """

    permits: int
    is_resizable: bool

    def fits(self, value: bytes) -> bool:
        """False if this value block records another number. It is right even if it is marked as not valid."""
        return self.is_resizable or permits_of(value) is None or value == self.recorded(value)

    def recorded(self, value: bytes) -> bytes:
        """Return what this value block must become. The mark alone tells tools that the name is a semaphore."""
        if self.is_resizable:
            return value if value.startswith(SEMAPHORE_MARK) else SEMAPHORE_MARK
        return SEMAPHORE_MARK + self.permits.to_bytes(4, "big")

    def owner(self, h: int) -> int:
        """Return the ``owner`` of a request, and of its permit. Every copy of the table has that field.

        Each request is an owner of its own, because it needs only one of the holders to release. Deadlock detection
        would assume that it needs all.
        """
        return (self.is_resizable * _SIZES + self.permits) * _HANDLES + h % _HANDLES

    @classmethod
    def of(cls, owner: int) -> Size:
        """The inverse of ``owner``. Other locks have 0 permits."""
        is_resizable, permits = divmod(owner // _HANDLES, _SIZES)
        return cls(permits, bool(is_resizable))
