"""Names with locks, for tests of the graph of waits."""

from __future__ import annotations

import random
from itertools import count

from dlm.protocol.modes import (
    ALTCW,
    ALTPR,
    CONVDEADLK,
    CR,
    CW,
    EX,
    HEADQUE,
    NL,
    NODLCKBLK,
    NODLCKWT,
    NOORDER,
    PR,
    PW,
    QUECVT,
    QUECVT_FROM,
)
from dlm.table.deadlocks.waits import WaitIndex
from dlm.table.grants.conversions import convert
from dlm.table.grants.lock import Lock, State
from dlm.table.grants.resource import Context, Resource

SPECIAL = (HEADQUE, NOORDER, NODLCKWT, NODLCKBLK, ALTPR, ALTCW, CONVDEADLK)


class Names:
    """Some shared names without a search: circles stay."""

    def __init__(self, names: int) -> None:
        self.waits = WaitIndex()
        context = [Context(count(1).__next__, waits=self.waits) for _ in range(names)]
        self.resources = [Resource(each, b"%d" % index) for index, each in enumerate(context)]
        self._h = count(1)
        self._order = count(1)

    def lock(self, name: int, owner: int, mode: int = EX, flags: int = 0) -> Lock:
        lock = Lock((1, 1, next(self._h)), mode, flags, owner=owner)
        self.resources[name].lock(lock, [])
        lock.wait_position = next(self._order)
        return lock

    def random_step(self, rng: random.Random, owners: int, special: float) -> None:
        """Somebody asks for, converts or gives up something."""
        resource = rng.choice(self.resources)
        flags = sum(flag for flag in SPECIAL if rng.random() < special)
        granted = [lock for _, lock in sorted(resource.locks.items()) if lock.state is State.GRANTED]
        choice = rng.random()
        if choice < 0.55 or not granted:
            index = self.resources.index(resource)
            self.lock(index, rng.randint(1, owners), rng.choice((CR, CW, PR, PW, EX)), flags & ~CONVDEADLK)
        elif choice < 0.85:
            lock, mode = rng.choice(granted), rng.choice((NL, CR, CW, PR, PW, EX))
            flags |= QUECVT if mode in QUECVT_FROM[lock.mode] and rng.random() < 0.3 else 0
            convert(resource, lock.key, mode, flags, None, 0, [])
            lock.wait_position = next(self._order)
        else:
            resource.unlock(rng.choice(granted).key, 0, None, [])
