"""Conversions: a granted lock asks for another mode.

Two conversions of the same name block each other for ever if the first one in the queue asks for a mode that
conflicts with the mode that the other one holds: the first cannot be granted, and the second is not first in the
queue. So the later one is refused, or one of them gives up its mode while it waits.
"""

from __future__ import annotations

from dlm.protocol.modes import (
    COMPATIBLE,
    CONVDEADLK,
    DEMOTED,
    HEADQUE,
    NL,
    NODLCKWT,
    NONE,
    NOORDER,
    NOQUEUE,
    NOTIFY,
    PERSISTENT,
    QUECVT,
)
from dlm.table.grants.lock import UNITS, Effect, EffectKind, Key, Lock, LockEffects, State, Step
from dlm.table.grants.resource import Resource, blocked_only_by_cached, notify_for_queued, notify_for_refused


def convert(
    resource: Resource, key: Key, asked: int, flags: int, value: bytes | None, now: int, out: LockEffects
) -> None:
    """Grant, queue or refuse the change of a granted lock to another mode."""
    lock = resource.locks.get(key)
    if lock is None or lock.state is not State.GRANTED:
        out.append(Effect(EffectKind.REFUSED, key, "unknown" if lock is None else "busy"))
        return
    before = lock.asked, lock.flags, lock.value
    lock.asked, lock.flags, lock.value, lock.result = asked, flags, value, 0
    resource.listen(lock, bool(flags & NOTIFY))
    lock.persistent = lock.persistent or bool(flags & PERSISTENT)
    in_place = not flags & QUECVT or flags & (NOORDER | HEADQUE) or not resource.converting
    mode = resource.grantable(lock) if in_place else NONE
    if mode != NONE:
        resource.grant(lock, mode, out)
        resource.scan(out)
        return
    rival = None if flags & NOQUEUE else _conflicting_converter(resource, lock)
    if (flags & NOQUEUE and not blocked_only_by_cached(resource, lock)) or (
        rival is not None and not _demote(resource, lock)
    ):
        cycle = () if rival is None else (Step.of(resource.name, lock), Step.of(resource.name, rival))
        out.append(Effect(EffectKind.REFUSED, key, code := "deadlock" if cycle else "again", cycle=cycle))
        resource.context.history.asked(resource, lock, "refused", code)
        if flags & NOQUEUE:
            notify_for_refused(resource, lock, out)
        lock.asked, lock.flags, lock.value = before
        return
    lock.since = now
    resource.enqueue(lock, State.CONVERTING)
    if rival is not None:
        resource.scan(out)  # somebody holds less than before
    else:
        notify_for_queued(resource, lock, out)


def _conflicting_converter(resource: Resource, lock: Lock) -> Lock | None:
    """Return a converter that would be in a deadlock with this one, if this one were queued."""
    if lock.flags & NODLCKWT:
        return None
    if lock.flags & HEADQUE:
        return next(iter(_conflicting(resource, lock)), None)
    return next((ahead for ahead in resource.converting if not COMPATIBLE[lock.mode][ahead.asked]), None)


def _conflicting(resource: Resource, lock: Lock) -> list[Lock]:
    """Return the converters whose modes conflict with what this one asks for."""
    return [other for other in resource.converting if not COMPATIBLE[other.mode][lock.asked]]


def _demote(resource: Resource, lock: Lock) -> bool:
    """Break the deadlock: who would be behind holds NL while it waits, if all of these allow it (CONVDEADLK)."""
    behind = _conflicting(resource, lock) if lock.flags & HEADQUE else [lock]
    if not all(other.flags & CONVDEADLK for other in behind):
        return False
    for other in behind:
        was, other.mode = other.mode, NL
        other.result |= DEMOTED
        resource.held += UNITS[NL] - UNITS[was]
        resource.context.history.changed(resource, other, "converted", was, other.fence, "demoted")
    return True
