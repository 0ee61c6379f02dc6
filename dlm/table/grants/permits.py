"""Semaphores. A request for a permit waits at one name, and is granted as a lock on another.

Permit ``i`` is an ordinary exclusive lock on ``NAME/permits/i``. So numbers, fencing tokens, keeping and hold
limits need no rules here, and the limit holds beside programs that request those names directly. Requests wait in
the queue of the *gate* ``NAME/permits``. docs/design/semaphores.md has the rules N1 to N7.

While a permit is taken, the gate has an *anchor*: an NL lock that belongs to no node. It keeps the gate shared
and its value block alive, and has a bit for each permit that is known to be taken.

Invariant: the name of a permit with a bit has a lock, or is in handover. While a request waits, all of the numbers
that it could get have their bit.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from dlm.protocol.modes import EX, NL, NOQUEUE, PERMIT, VALBLK
from dlm.protocol.permits import FORMER_RECIPE, MISMATCH, Size, permit_name
from dlm.table import bodies, multilock
from dlm.table.effects import Effects, PermitChosen
from dlm.table.grants.lock import NOBODY, PIN, UNITS, Effect, EffectKind, Lock, State
from dlm.table.grants.resource import Resource
from dlm.table.members import Membership
from dlm.table.names.directory import HANDOVER, PRIVATE, SHARED
from dlm.table.turn_budget import ITEM_COST
from dlm.types.recipe_names import ANCHOR_SESSION, gate_of

if TYPE_CHECKING:
    from dlm.table.state import TableState

#: The key of an anchor, and its owner in the index of waits.
ANCHOR = NOBODY, ANCHOR_SESSION, 0


# -- a request


def on_request(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """PERMIT. It is void in another view than it names (N5)."""
    key, session, h, is_try, pid, program, owner, *view, caller = bodies.Permit(*body)
    lock = Lock((sender.node, session, h), EX, PERMIT | NOQUEUE * is_try, caller, pid, program, table.now, 0, owner)
    refusal = table.spaces.refuses(key) if tuple(view) == table.ring else FORMER_RECIPE
    if not refusal:
        gate = _shared(table, key, out)
        refusal = FORMER_RECIPE if gate is None else _enter(table, gate, lock, out)
    if refusal:
        value = gate.value if refusal == MISMATCH and gate is not None and PIN not in gate.locks else None
        out.append(Effect(EffectKind.REFUSED, lock.key, refusal, value=value))


def _enter(table: TableState, gate: Resource, lock: Lock, out: Effects) -> str:
    """Grant or queue a request, or return why it is refused. No waiter can use a free number (N3)."""
    size = Size.of(lock.requester.owner)
    if lock.key in gate.locks:
        return "exists"
    if not (anchor := _anchor(table, gate, size)):
        return MISMATCH
    while (number := _lowest_without_bit(anchor)) < size.permits:
        _set_bit(anchor, number, True)
        if (permit := _if_free(table, permit_name(gate.name, number), out)) is not None:
            _grant(table, permit, lock, out)
            return ""
    if lock.flags & NOQUEUE:  # a name in handover may turn out to be free
        return FORMER_RECIPE if any(gate_of(key) == gate.name for key in table.handovers) else "again"
    gate.add(lock)
    gate.enqueue(lock, State.WAITING)
    return ""


def _anchor(table: TableState, gate: Resource, size: Size) -> Lock | None:
    """Record the size, and return the anchor. Return ``None`` if the gate is in use with another size."""
    if PIN in gate.locks:  # a pinned value is a fact, which only its owner may write
        return None
    if (value := size.recorded(gate.value)) != gate.value:
        if not size.fits(gate.value):
            return None
        gate.value = value
    if ANCHOR not in gate.locks:
        anchor = Lock(ANCHOR, NL, value=b"", since=table.now)
        anchor.mode, anchor.state = NL, State.GRANTED
        gate.add(anchor)
        gate.held += UNITS[NL]
        gate.valid = True
        table.vacant.pop(gate.name, None)
    return gate.locks[ANCHOR]


def _grant(table: TableState, permit: Resource, asked: Lock, out: Effects) -> None:
    table.vacant.pop(permit.name, None)
    out.append(PermitChosen(asked.key, permit.name))
    pid, signature, _, owner, _ = asked.requester
    permit.lock(Lock(asked.key, EX, VALBLK, None, pid, signature, table.now, 0, owner), out)


def _shared(table: TableState, key: bytes, out: Effects) -> Resource | None:
    """Return the locks of a name; an unknown one is added. If only its master knows them, ask for them (N2)."""
    entry = table.find(key)
    if entry is None:
        entry = table.add(key, SHARED, 0)
        entry.resource = Resource(table.context, key)
    elif entry.placement is PRIVATE:
        table.begin_handover(key, entry, out)
    return None if entry.placement is HANDOVER else entry.resource


def _if_free(table: TableState, key: bytes, out: Effects) -> Resource | None:
    permit = _shared(table, key, out)
    return None if permit is None or permit.locks else permit


# -- a permit becomes free


def anchored_gate(table: TableState, key: bytes) -> Resource | None:
    """Return the gate if this is the name of a permit, and the gate has an anchor."""
    entry = table.find(gate) if ANCHOR in table.waits.locks and (gate := gate_of(key)) else None
    return entry.resource if entry and entry.resource is not None and ANCHOR in entry.resource.locks else None


def has_only_overdue_permits(table: TableState, gate: Resource) -> bool:
    """True if nothing will be left of this gate when its overdue permits expire. Only for inspection (M24)."""
    overdue = table.waits.overdue.permits.get(gate.name)
    if not overdue or gate.locks.keys() != {ANCHOR}:
        return False
    return not _bits(gate.locks[ANCHOR]) & ~sum(1 << int(each.name[len(gate.name) + 1 :]) for each in overdue)


def hand_on(table: TableState, out: Effects) -> Iterator[int]:
    """A job, at the end of an event: give each permit that has become free to its first waiter (N3)."""
    keys, table.freed = table.freed, []
    for key in keys:
        yield ITEM_COST // 4
        if (gate := anchored_gate(table, key)) is None:
            continue
        anchor, number = gate.locks[ANCHOR], int(key[len(gate.name) + 1 :])
        if not _bits(anchor) >> number & 1 or (permit := _if_free(table, key, out)) is None:
            continue
        if (first := _first_waiter(gate, number)) is not None:
            table.history.ended(gate, first, "released", f"got permit {number}")
            gate.remove(first)
            _grant(table, permit, first, out)
            _scan(table, gate, out)
            yield ITEM_COST
            continue
        if key not in table.vacant:  # its last lock has ended with a node, so the name has just been added again
            table.changed_names[key] = None
        _set_bit(anchor, number, False)
        if not _bits(anchor):
            gate.remove(anchor)
            table.changed_names[gate.name] = None


def _first_waiter(gate: Resource, number: int) -> Lock | None:
    """Requests for fewer permits are passed over, and so are those for the gate itself (N4)."""
    for lock in gate.waiting:
        if lock.flags & PERMIT and number < Size.of(lock.requester.owner).permits:
            return lock
    return None


def _scan(table: TableState, gate: Resource, out: Effects) -> None:
    """Requests for the gate itself may have waited behind one that has left."""
    gate.scan(out)
    if gate.queued_multilock:
        multilock.settle(table, gate.name, out)


def review_all(table: TableState) -> Iterator[int]:
    """Steps of a job: members were removed. Their permits must not wait for a deferred change (N3)."""
    for gate in _anchored_gates(table):
        table.freed += [permit_name(gate.name, number) for number in taken_numbers(gate)]
        yield ITEM_COST + _bits(gate.locks[ANCHOR]).bit_length()


def _anchored_gates(table: TableState) -> Iterator[Resource]:
    """The index may still have the anchors of a released lockspace, which each member removes at its own pace."""
    for key in sorted({gate.name for gate in table.waits.locks.get(ANCHOR, {}).values()}):
        entry = table.find(key)
        if entry is not None and entry.resource is not None and ANCHOR in entry.resource.locks:
            yield entry.resource


# -- a saved table


def remove_all(table: TableState, out: Effects) -> Iterator[int]:
    """A job: remove the anchors and the waiters, which a saved table cannot have. The holders stay (N6)."""
    for gate in _anchored_gates(table):
        for lock in [lock for lock in gate.waiting if lock.flags & PERMIT]:
            gate.refuse(lock, FORMER_RECIPE, out)
            yield ITEM_COST
        gate.remove(gate.locks[ANCHOR])
        _scan(table, gate, out)
        table.changed_names[gate.name] = None
        yield ITEM_COST


def restore_anchors(table: TableState, out: Effects) -> Iterator[int]:
    """A job: a saved table has no anchors, but each kept permit still has the size of its semaphore (N7)."""
    kept = sorted((each.name, lock.requester.owner) for lock, each in table.waits.kept.items() if _is_permit(lock))
    for key, owner in kept:
        name = gate_of(key)
        gate = _shared(table, name, out) if name else None
        if gate is not None and (anchor := _anchor(table, gate, Size.of(owner))):
            _set_bit(anchor, int(key[len(gate.name) + 1 :]), True)
        yield ITEM_COST


def _is_permit(lock: Lock) -> bool:
    return Size.of(lock.requester.owner).permits > 0


# -- the bits of an anchor


def taken_numbers(gate: Resource) -> list[int]:
    """Return the numbers of a semaphore's permits that have their bit."""
    bits = _bits(gate.locks[ANCHOR]) if ANCHOR in gate.locks else 0
    return [number for number in range(bits.bit_length()) if bits >> number & 1]


def _bits(anchor: Lock) -> int:
    return int.from_bytes(anchor.value or b"", "little")


def _lowest_without_bit(anchor: Lock) -> int:
    bits = _bits(anchor)
    return (~bits & (bits + 1)).bit_length() - 1


def _set_bit(anchor: Lock, number: int, is_set: bool) -> None:
    bits = _bits(anchor) & ~(1 << number) | is_set << number
    anchor.value = bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def check(table: TableState, gate: Resource) -> None:
    """Assert the invariant for one name. For tests."""
    bits = _bits(gate.locks[ANCHOR]) if ANCHOR in gate.locks else 0
    assert bits or ANCHOR not in gate.locks, f"{gate.name!r}: an anchor without a permit"
    for lock in gate.waiting:
        wanted = (1 << Size.of(lock.requester.owner).permits) - 1 if lock.flags & PERMIT else 0
        assert not wanted & ~bits, f"{gate.name!r}: a request waits although a permit may be free"
    for number in range(bits.bit_length()):
        entry = table.names.get(permit_name(gate.name, number))
        is_taken = entry and entry.placement is not PRIVATE and (entry.resource is None or entry.resource.locks)
        assert is_taken or not bits >> number & 1, f"{gate.name!r}: permit {number} is free, but has its bit"
