"""Barriers: requests for NL that wait until N of them are queued, and are then granted in one event.

A party that dies or gives up leaves the queue like any waiter, so it does not count. The value block has the number
of parties and the generation. Opening the barrier writes it, so no party is told before all members have the event.

The ring can order a message although a member has already crashed, and the parties of that node must not count. So
the last party is refused first. Its node *confirms* the arrival when all members have the request, or in a view
without the crashed one.

The table counts no party while the name has an ordinary lock: it refuses new parties and *dismisses* those that
wait, and their libraries repeat the request. The library of 0.7.0 then takes such locks itself, and counts its
parties in other names. If the table counted some of them, each kind would wait for the other forever.

Only a waiting party has the flag PARTY. A party with a seat then has a lock that keeps the generation. Any other
party's lock ends with its grant, so it needs no release.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.protocol.modes import NL, NODLCKWT, NOQUEUE, PARTY, VALBLK
from dlm.protocol.passage import ARRIVAL, LAST_GENERATION, MAGIC, PASSAGE, PASSED, STATE, UNCONFIRMED
from dlm.protocol.permits import FORMER_RECIPE, MISMATCH
from dlm.table.grants.lock import Effect, EffectKind, Lock, LockEffects, State

if TYPE_CHECKING:
    from dlm.table.grants.resource import Resource

#: A party waits for no lock, so it is in no deadlock. NODLCKWT also tells those that have passed from other locks.
FLAGS = PARTY | NODLCKWT | VALBLK


def arrive(resource: Resource, lock: Lock, out: LockEffects) -> None:
    """Queue or refuse a party, or open the barrier if it is the last."""
    parties, confirms = ARRIVAL.unpack_from(lock.value or b"")
    is_known = len(resource.value) == STATE.size
    magic, expected, generation = STATE.unpack(resource.value) if is_known else (MAGIC, parties, 0)
    if not all(other.flags & NODLCKWT and other.asked == NL for other in resource.locks.values()):
        out.append(Effect(EffectKind.REFUSED, lock.key, FORMER_RECIPE))
        dismiss(resource, out)
    elif (magic, expected) != (MAGIC, parties) or generation == LAST_GENERATION:
        out.append(Effect(EffectKind.REFUSED, lock.key, MISMATCH, value=resource.value))
    elif len(waiting := waiting_parties(resource)) + 1 >= parties:
        if not confirms and any(each.key[0] != lock.key[0] for each in waiting):
            out.append(Effect(EffectKind.REFUSED, lock.key, UNCONFIRMED))
            return
        for each in waiting:
            resource.dequeue(each)
        resource.add(lock)
        _open(resource, [*waiting, lock], generation, out)
    elif lock.flags & NOQUEUE:
        out.append(Effect(EffectKind.REFUSED, lock.key, "again"))
    else:
        resource.value = STATE.pack(MAGIC, parties, generation)
        resource.add(lock)
        resource.enqueue(lock, State.WAITING)


def _open(resource: Resource, parties: list[Lock], generation: int, out: LockEffects) -> None:
    """Grant all parties. Each gets the generation, its number and all seats in place of the value block."""
    resource.value, resource.valid = STATE.pack(MAGIC, len(parties), generation + 1), True
    resource.context.history.wrote(resource, VALBLK)
    seats = b"".join((lock.value or b"")[ARRIVAL.size :] for lock in parties)
    grants: list[Effect] = []
    for number, lock in enumerate(parties):
        stays = len(lock.value or b"") > ARRIVAL.size
        lock.flags &= ~PARTY
        resource.grant(lock, NL, grants)
        out.append(
            grants[-1]._replace(code="" if stays else PASSED, value=PASSAGE.pack(generation, number) + seats)
        )
        if not stays:
            resource.context.history.ended(resource, lock, "released", "")
            resource.remove(lock)
    resource.scan(out)


def waiting_parties(resource: Resource) -> list[Lock]:
    """Return them in the order of their arrival."""
    return [lock for lock in resource.waiting if lock.flags & PARTY]


def dismiss(resource: Resource, out: LockEffects) -> None:
    """Refuse the waiting parties."""
    if parties := waiting_parties(resource):
        for lock in parties:
            resource.refuse(lock, FORMER_RECIPE, out)
        resource.scan(out)
