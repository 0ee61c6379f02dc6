"""Multi-locks: a request for several names that is granted as a whole, at one position, or not at all.

A multi-lock has a waiting lock, a *member*, in the queue of each of its names. ``Lock.multilock`` has all names,
sorted, and the members' handles are consecutive in that order. No resource grants a member by itself. They are
granted here, together, when each of them would be granted if it were a single lock. Until then a member at the
head of a queue holds back the requests behind it, as any waiter does.

All members are queued at one position, or wait for the end of a handover. So two multi-locks are in the same order
in every queue that they share, and cannot block each other for ever.

The names of a multi-lock are either all shared, or all private to the node of the session. While one of them
changes hands, some members are in queues that only one node can see, and nothing is granted; the master gives up
its other names at once, so this ends soon. For the same reason a withdrawal is one message that names all members:
each node then does its part.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from dlm.protocol.modes import NOQUEUE
from dlm.table.grants.lock import Effect, EffectKind, Key, Lock, LockEffects, State, Step
from dlm.table.grants.resource import Resource, blocked_only_by_cached, notify_for_queued
from dlm.table.messages import Kind, Op
from dlm.table.names.directory import Placement
from dlm.table.state import TableState
from dlm.table.turn_budget import ITEM_COST

Part = tuple[Resource, Lock]  #: one member: the locks of its name, and its own lock

# -- granting ------------------------------------------------------------------------------------------------


def enter(table: TableState, entering: list[Part], out: LockEffects) -> bool:
    """Queue members of one multi-lock, and grant it if these were the last ones missing. Return True if they were
    queued.

    A NOQUEUE request is decided when its last member arrives (``settle``); until then it waits like others.
    """
    taken = next((part for part in entering if part[1].key in part[0].locks), None)
    if taken is not None:
        refuse(table, taken[0].name, taken[1], "exists", out)
        return False
    if entering and len(entering) == len(entering[0][1].multilock) and _all_next(entering):
        grant(entering, out)  # the usual case, which needs no queues
        return False
    for resource, lock in entering:
        resource.add(lock)
        resource.enqueue(lock, State.WAITING)
    for resource, _ in entering[:1]:  # one is enough, as it needs them all
        settle(table, resource.name, out)
    for resource, lock in entering:
        if lock.multilock and lock.key in resource.locks:
            notify_for_queued(resource, lock, out)
    return True


def grant(members: Iterable[Part], out: LockEffects) -> None:
    """Grant all members of a multi-lock. The queues behind them are not scanned before all are granted."""
    for resource, lock in members:
        if lock.key in resource.locks:
            resource.dequeue(lock)
        else:
            resource.add(lock)
        lock.multilock = ()
        resource.grant(lock, lock.asked, out)


def _all_next(members: Iterable[Part]) -> bool:
    """True if each of these members would be granted now if it were a single lock."""
    return all(_is_next(resource, lock) for resource, lock in members)


def _is_next(resource: Resource, lock: Lock) -> bool:
    first = not resource.waiting or resource.waiting[0] is lock
    return first and not resource.converting and resource.fits(lock, lock.asked)


def settle(table: TableState, key: bytes, out: LockEffects) -> None:
    """A name has changed: grant the multi-locks that have become possible, and what follows from that. Refuse
    NOQUEUE ones that wait for more than cached locks.
    """
    sum(settling(table, key, out))


def settling(table: TableState, key: bytes, out: LockEffects) -> Iterator[int]:
    """The same as a job. One grant may lead to the next through any number of names."""
    todo = [key]
    for each in todo:  # the loop adds to it
        while (ready := grantable(table, each)) is not None:
            grant(ready, out)
            for resource, _ in ready:
                resource.scan(out)
                todo.append(resource.name)
                yield 2 * ITEM_COST + (len(resource.locks) // 4 if resource.listeners else 0)
        while (hopeless := _hopeless(table, each)) is not None:
            refuse(table, each, hopeless, "again", out)
            yield 2 * ITEM_COST
        yield 2


def grantable(table: TableState, key: bytes) -> list[Part] | None:
    """Return the members of the multi-lock at the head of this name's queue, if it can be granted now."""
    entry = table.find(key)
    resource = entry.resource if entry is not None else None
    if resource is None or not resource.queued_multilock or not resource.waiting:
        return None
    head = resource.waiting[0]
    if not head.multilock or not _is_next(resource, head) or _has_blocked_member(table, key, head):
        return None
    return parts(table, key, head)


def _has_blocked_member(table: TableState, key: bytes, lock: Lock) -> bool:
    """True if another member of this waiting multi-lock has to wait, or is not visible here.

    A message that frees many names asks this for each of them. It usually frees them in their order or in the
    reverse one, so a search that begins with the neighbours ends soon.
    """
    names, (node, session, h) = lock.multilock, lock.key
    own = names.index(key)
    for distance in range(1, len(names)):
        for offset in (distance, -distance):
            if 0 <= own + offset < len(names):
                entry = table.find(names[own + offset])
                resource = entry.resource if entry is not None else None
                part = resource.locks.get((node, session, h + offset)) if resource is not None else None
                if resource is None or part is None or not _is_next(resource, part):
                    return True
    return False


def _hopeless(table: TableState, key: bytes) -> Lock | None:
    """Return a queued NOQUEUE multi-lock that waits for more than cached locks."""
    entry = table.find(key)
    resource = entry.resource if entry is not None else None
    for lock in (
        resource.waiting if resource is not None and resource.queued_noqueue and resource.queued_multilock else ()
    ):
        found = parts(table, key, lock) if lock.multilock and lock.flags & NOQUEUE else None
        if found and not all(_is_next(where, part) or blocked_only_by_cached(where, part) for where, part in found):
            return lock
    return None


def keys_of(key: bytes, lock: Lock) -> list[tuple[bytes, Key]]:
    """Return the names of a waiting multi-lock with its locks' keys, given one member and its name."""
    node, session, h = lock.key
    first = h - lock.multilock.index(key)
    return [(each, (node, session, first + index)) for index, each in enumerate(lock.multilock)]


def parts(table: TableState, key: bytes, lock: Lock) -> list[Part] | None:
    """Return all members of a waiting multi-lock, or ``None`` if this node cannot see the queues of all."""
    found: list[Part] = []
    forms: set[Placement] = set()
    for each, who in keys_of(key, lock):
        entry = table.find(each)
        part = entry.resource.locks.get(who) if entry is not None and entry.resource is not None else None
        if entry is None or entry.resource is None or part is None or part.multilock != lock.multilock:
            return None
        forms.add(entry.placement)
        found.append((entry.resource, part))
    return found if len(forms) == 1 else None


# -- withdrawing ---------------------------------------------------------------------------------------------


def refuse(
    table: TableState, key: bytes, lock: Lock, code: str, out: LockEffects, cycle: tuple[Step, ...] = ()
) -> None:
    """Refuse the whole multi-lock of this waiting member, whose name is ``key``.

    Members in a handover are removed at its end, before the requests behind them are looked at.
    """
    everywhere, batch = keys_of(key, lock), lock.multilock
    out.extend(Effect(EffectKind.REFUSED, who, code, cycle=cycle) for _, who in everywhere)
    for each, who in everywhere:
        entry = table.find(each)
        if entry is None:
            continue
        if entry.placement is Placement.HANDOVER:
            ring = table.members[who[0]].ring
            entry.postpone(Op(Kind.CANCEL, who[0], ring, who[1], who[2], 0, 0, None))
        elif entry.resource is not None:
            part = entry.resource.locks.get(who)
            if part is not None and part.state is State.WAITING and part.multilock == batch:
                entry.resource.context.history.asked(entry.resource, part, "refused", code)
                entry.resource.remove(part)
                entry.resource.scan(out)
            table.changed_names[each] = None
    for each, _ in everywhere:
        settle(table, each, out)


def refuse_request(
    table: TableState, resource: Resource, lock: Lock, cycle: tuple[Step, ...], out: LockEffects
) -> None:
    """Refuse a waiting request to break a deadlock. A multi-lock is refused as a whole."""
    table.find(resource.name)
    if lock.multilock:
        refuse(table, resource.name, lock, "deadlock", out, cycle)
        return
    resource.refuse(lock, "deadlock", out, cycle)
    resource.scan(out)
    if resource.queued_multilock:
        settle(table, resource.name, out)
