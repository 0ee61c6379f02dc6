"""Blocking callbacks: which holders of a name are told that they block somebody.

A holder asks for callbacks with NOTIFY. It gets one when a request is queued behind it, and after grants and
releases if it is still in the way. It gets only one for each higher mode, which ``Lock.notified_mode`` remembers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.protocol.modes import COMPATIBLE, CW, EX, NOQUEUEBAST, PR, is_middle
from dlm.table.grants.lock import Effect, EffectKind, Lock, LockEffects, State
from dlm.table.grants.lock_counts import CONFLICTS

if TYPE_CHECKING:
    from dlm.table.grants.resource import Resource


_HOLDERS, _WITH_CONVERTERS = (State.GRANTED,), (State.GRANTED, State.CONVERTING)


def notify_for_queued(resource: Resource, lock: Lock, out: LockEffects, converters: bool = False) -> None:
    """A request was blocked: notify the holders in its way, with ``converters`` also those that are converting.

    A holder is notified once of each higher mode. PR and CW exclude each other although neither is higher: a
    holder of one is notified of the other every time, unless it was notified of EX.
    """
    asked = lock.asked
    states = _WITH_CONVERTERS if converters else _HOLDERS
    listeners = resource.listeners.values()
    holders = [one for one in listeners if one.notified_mode < EX and one.state in states and one is not lock]
    for other in sorted(holders, key=lambda one: (one.state, one.key)):
        if not COMPATIBLE[other.mode][asked] and other.notified_mode < (
            EX if is_middle(other.mode, asked) else asked
        ):
            _tell(other, asked, asked, out)


def notify_for_refused(resource: Resource, lock: Lock, out: LockEffects) -> None:
    """A request was refused: with NOQUEUEBAST the holders in its way are notified all the same."""
    if lock.flags & NOQUEUEBAST:
        notify_for_queued(resource, lock, out, converters=True)


def notify_for_remaining(resource: Resource, out: LockEffects) -> None:
    """After grants and releases: notify holders of the highest mode that is still requested."""
    if not resource.listeners or not resource.queued:
        return
    asked = {lock.asked for queue in (resource.converting, resource.waiting) for lock in queue}
    high = max(asked)
    if CW not in asked and not resource.held & CONFLICTS[high]:
        return
    listeners = resource.listeners
    for key in sorted([key for key, one in listeners.items() if one.notified_mode < EX and one.state in _HOLDERS]):
        lock = listeners[key]
        if lock.mode == PR and CW in asked:
            if lock.notified_mode < EX:
                _tell(lock, CW if high == PR else high, high, out)
        elif lock.notified_mode < high and not COMPATIBLE[lock.mode][high]:
            _tell(lock, high, high, out)


def _tell(lock: Lock, mode: int, high: int, out: LockEffects) -> None:
    lock.notified_mode = high
    out.append(Effect(EffectKind.BLOCKING, lock.key, mode=mode))
