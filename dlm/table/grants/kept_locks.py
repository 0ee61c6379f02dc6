"""Kept locks: they outlive their session and their node, until their client resumes them or they expire.

KEEP gives a granted lock a *ticket*, the hash of its client's secret. From then on its name stays shared. When its
session or its node ends, the lock is *parked*: it belongs to no node, and still excludes others. RESUME moves the
lock to a new session from wherever it is, with the same fencing token. EXPIRE releases a parked lock.
The table does the same for a lock whose keep time is 0. Nodes treat that as an ordinary lock (M26).

docs/design/kept-locks.md has the rules M1 to M11.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.protocol.modes import IVVALBLK, VALNOTVALID
from dlm.table.grants.lock import GRANTED, NOBODY, UNITS, Effect, EffectKind, Keeping, Key, Lock, LockEffects, State

if TYPE_CHECKING:
    from dlm.table.grants.resource import Resource
    from dlm.table.messages import Op


SEAL = b""  #: in KEEP, in place of a ticket: the lock is being broken, so its holder may not escape by a move
REPLACE = 1  #: as the mode of a KEEP: its keep time counts even if the lock has a longer one
SEALED = 1 << 32  #: the move number of such a lock, which no RESUME can exceed


def keep(resource: Resource, op: Op, allowed: bool, replaces: bool, out: LockEffects) -> None:
    """KEEP. Give a lock its ticket, or seal it; without a value make it an ordinary lock again.

    ``allowed``: the options of its lockspace admit kept locks. ``replaces``: the keep time may fall.
    """
    key, history = (op.node, op.session, op.h), resource.context.history
    lock, index = resource.locks.get(key), resource.context.waits
    kept = lock.kept if lock is not None else None
    if op.value:
        sound = allowed and not (kept and kept.move == SEALED)
        if lock is None or index is None or lock.state is State.WAITING or lock.persistent or not sound:
            out.append(Effect(EffectKind.KEEP_DONE, key, mode=0))
            return
        if replaces and kept is not None:
            history.ticket_changed(resource, lock, "ordinary", kept.keep_ms)
            kept = None
        lock.kept = Keeping(op.value, max(op.flags, kept.keep_ms if kept else 0), 0)
        index.ticket_changed(lock, resource)
        history.ticket_changed(resource, lock, "kept", lock.kept.keep_ms)
        out.append(Effect(EffectKind.KEEP_DONE, key, mode=1))
    elif lock is not None and index is not None and kept is not None:
        if op.value == SEAL:
            lock.kept = kept._replace(move=SEALED)
        else:
            lock.kept = None
            index.ticket_changed(lock, resource)
            history.ticket_changed(resource, lock, "ordinary", kept.keep_ms)


def raise_token(resource: Resource, key: Key, fence: int) -> None:
    """Give a cached lock the fencing token of its current use, because its node is about to forget that."""
    if (lock := resource.locks.get(key)) is not None:
        lock.fence = max(lock.fence, fence)


def park(resource: Resource, lock: Lock, why: str) -> None:
    """Take a kept lock from its session. Its new key names this one parking (M3). The caller scans the queues."""
    assert lock.kept is not None
    _move(resource, lock, (NOBODY, lock.kept.move + 1, lock.fence), *lock.requester[:2], "parked", why)


def resume(resource: Resource, op: Op, out: LockEffects) -> None:
    """RESUME. Its move number must rise, as an attempt that the client has given up may be ordered late (M5)."""
    key = op.node, op.session, op.h
    # Concurrent KEEPs can give two locks one ticket. All members must choose alike, in any order of ``locks``.
    matches = [each for each in resource.locks.values() if each.kept and each.kept.ticket == op.value]
    old = min(matches, key=lambda each: (each.fence, each.key), default=None)
    if old is None or old.kept is None:
        out.append(Effect(EffectKind.REFUSED, key, "unknown"))
    elif op.flags <= old.kept.move or key in resource.locks:
        out.append(Effect(EffectKind.REFUSED, key, "broken" if old.kept.move == SEALED else "again"))
    else:
        old.kept = old.kept._replace(move=op.flags)
        new = _move(resource, old, key, op.pid, op.program, "resumed", "")
        resource.follow_leader(new)
        out.append(Effect(EffectKind.MOVED, old.key))
        flags = 0 if resource.valid else VALNOTVALID
        out.append(Effect(GRANTED, key, "", new.mode, new.fence, resource.value, flags))
        resource.scan(out)


def expire(resource: Resource, op: Op, out: LockEffects) -> Lock | None:
    """EXPIRE. Release a lock if it is still in the parking that the message names (M4).

    The key is not enough for that: a lock that is kept again has a new ticket, and its move numbers restart.
    Return the lock if this is its loss. A sealed lock was lost when it was broken, and one with only a ticket is
    counted like an ordinary lock, when its handle ends.
    """
    lock = resource.locks.get((NOBODY, op.session, op.h))
    if lock is not None and lock.kept is not None and lock.kept.ticket == op.value:
        resource.unlock(lock.key, IVVALBLK, None, out, "not resumed in time")
        return lock if lock.kept.move != SEALED and lock.kept.keep_ms else None
    return None


def _move(resource: Resource, old: Lock, key: Key, pid: int, program: str, what: str, why: str) -> Lock:
    """Replace a lock by one with another key. It keeps its mode, its owner and its wish for blocking callbacks."""
    if old.state is State.CONVERTING:
        resource.restore_mode(old)
    new = Lock(key, old.mode, old.granted_flags, None, pid, program, old.since, *old.requester[2:4])
    new.mode, new.fence, new.state, new.kept = old.mode, old.fence, State.GRANTED, old.kept
    new.notify, new.persistent = old.notify, False
    resource.add(new)  # first: the value block ends with the last lock
    resource.held += UNITS[new.mode]
    resource.context.history.moved(resource, old, new, what, why)
    resource.remove(old)
    if resource.queued:
        resource.holds_on(new)
    return new
