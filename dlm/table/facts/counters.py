"""COUNT: add to a counter, or read it, in one ordered message and without a lock.

A counter is a decimal number in a pinned value block. Programs may also change it under an EX lock. So COUNT
handles only the plain case, and leaves every other one to that lock, which gives the right error or waits in the
right way.
"""

from __future__ import annotations

import re
from typing import Any

from dlm.protocol.modes import CR, VALBLK
from dlm.table import bodies
from dlm.table.effects import Counted, Effects
from dlm.table.grants import pins
from dlm.table.grants.lock import PIN
from dlm.table.grants.resource import Resource
from dlm.table.members import Membership
from dlm.table.messages import split_key
from dlm.table.names.directory import SHARED
from dlm.table.state import TableState

#: Why nothing was counted: somebody holds the lock or the view has changed; the case is not plain.
BUSY, NEEDS_LOCK = "busy", "lock"

_NUMBER = re.compile(rb"(-?[0-9]{1,30})?")


def on_count(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """The message is void in another view than it names, because that may have members that do not know it."""
    count = bodies.Count(*body)
    result = _count(table, count) if (count.view_seq, count.view_rep) == table.ring else BUSY
    out.append(Counted(sender.node, count.ticket, result))


def _count(table: TableState, count: bodies.Count) -> bytes | str:
    """Return the value block afterwards, or why nothing was done."""
    key, entry = count.key, table.find(count.key)
    space = table.spaces.get(split_key(key)[0])
    if space is None or space.release is not None or table.facts.doubt or (entry and entry.placement is not SHARED):
        return NEEDS_LOCK
    resource = (entry and entry.resource) or Resource(table.context, key)
    if pins.other_owner(resource, space, count.uid, count.is_operator) is not None:
        return NEEDS_LOCK
    if count.amount is None:
        return resource.value
    if resource.top_mode() >= CR:
        return BUSY
    if not _NUMBER.fullmatch(resource.value):
        return NEEDS_LOCK
    value = b"%d" % (int(resource.value or count.start) + count.amount)
    account = pins.Purpose.COUNTER.account(count.uid)
    has_room = PIN in resource.locks or _has_room(table, account, count.quota)
    if len(value) > space.value_limit or not has_room:
        return NEEDS_LOCK
    if entry is None:
        table.add(key, SHARED, 0).resource = resource
    table.vacant.pop(key, None)
    pins.set_pin(resource, True, account, table.now)
    resource.value, resource.valid = value, True
    table.history.wrote(resource, VALBLK)
    table.history.rolling.add((key, value))
    return value


def _has_room(table: TableState, account: int, quota: int) -> bool:
    """All must decide alike, but each member removes the pins of a released lockspace at its own pace."""
    if pins.count_pins(table.waits, account) < quota:
        return True
    if not (quota and table.deferred):
        return False
    pinned = table.waits.locks[*PIN[:2], account].values()
    return sum(resource.name in table.facts.rows for resource in pinned) < quota
