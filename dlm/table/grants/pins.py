"""Pins. A *pin* is an NL lock that belongs to no session and no node (L11).

It keeps the name shared and its value block alive for as long as the table exists. An orphan cannot do that,
because it is released when its node stops. To the rest of the table a pin is an ordinary lock, so a member that
does not know the message PIN still preserves the pins that it receives with the table.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.modes import NL
from dlm.table.grants.lock import NOBODY, Lock, State
from dlm.table.grants.lock_counts import UNITS

if TYPE_CHECKING:
    from dlm.table.deadlocks.waits import WaitIndex
    from dlm.table.grants.resource import Resource


#: The key of a name's pin. Its session number is above that of any parked lock.
PIN = NOBODY, 1 << 33, 0


def set_pin(resource: Resource, on: bool, uid: int, now: int) -> None:
    """Add or remove the pin of a shared name. A new pin counts against the quota of ``uid``."""
    if on and PIN not in resource.locks:
        lock = Lock(PIN, NL, since=now, owner=uid)
        lock.mode, lock.state = NL, State.GRANTED
        resource.add(lock)
        resource.held += UNITS[NL]
    elif not on and PIN in resource.locks:
        resource.remove(resource.locks[PIN])


def count_pins(index: WaitIndex, uid: int) -> int:
    """Return how many names a user has pinned."""
    return len(index.locks.get((NOBODY, PIN[1], uid), ()))
