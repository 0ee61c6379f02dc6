"""Pins. A *pin* is an NL lock that belongs to no session and no node (L11).

It keeps the name shared and its value block alive, and makes that block a fact (``dlm.table.facts``). To the rest
of the table a pin is an ordinary lock.

The lock's ``owner`` field has the pin's *account*: its purpose and its user in one number. The index of waits
thus counts the pins of each account.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING

from dlm.protocol.modes import NL
from dlm.table.grants.lock import NOBODY, PIN, UNITS, Lock, State

if TYPE_CHECKING:
    from dlm.table.deadlocks.waits import WaitIndex
    from dlm.table.grants.resource import Resource
    from dlm.table.lockspaces import Space


_USERS = 1 << 32
_OTHERS_RW = 0o006


class Purpose(IntEnum):
    """What a pin is for."""

    FORMER = 0  #: It was stored before pins had accounts. Its user 0 stands for all operators.
    JOB = 1
    COUNTER = 2
    GROUP = 3  #: Of tooz. It has no owner, because services of several users join one group.

    @classmethod
    def of(cls, name: bytes) -> Purpose:
        """Return the purpose for which the library pins this name, given without its lockspace."""
        if name.startswith(b"tooz/group/") and name.count(b"/") == 2:  # the driver quotes the slashes of a group
            return cls.GROUP
        return cls.COUNTER if name.endswith(b"/counter") else cls.JOB

    def account(self, uid: int) -> int:
        """Return the account of a user's pins with this purpose."""
        return self * _USERS + uid


def set_pin(resource: Resource, on: bool, account: int, now: int) -> None:
    """Add or remove the pin of a shared name."""
    if on and PIN not in resource.locks:
        lock = Lock(PIN, NL, since=now, owner=account)
        lock.mode, lock.state = NL, State.GRANTED
        resource.add(lock)
        resource.held += UNITS[NL]
    elif not on and PIN in resource.locks:
        resource.remove(resource.locks[PIN])


def count_pins(index: WaitIndex, account: int) -> int:
    """Return how many pins an account has."""
    return len(index.locks.get((NOBODY, PIN[1], account), ()))


def other_owner(resource: Resource, space: Space, uid: int, is_operator: bool) -> int | None:
    """Return the user who owns a name's pin, if that keeps this user from using it.

    Only pins in a lockspace that is open to all have an owner. The users of any other lockspace trust each other.
    """
    pin = resource.locks.get(PIN)
    if pin is None or space.permissions & _OTHERS_RW != _OTHERS_RW:
        return None
    purpose, owner = divmod(pin.requester.owner, _USERS)
    is_shared = Purpose.of(resource.name[len(space.prefix) :]) is Purpose.GROUP
    return None if is_shared or owner == uid or (is_operator and (purpose, owner) == (Purpose.FORMER, 0)) else owner
