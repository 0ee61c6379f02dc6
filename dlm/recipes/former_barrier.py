"""The barrier of release 0.6.0, for as long as a node or a party runs that release. The next release deletes it.

A party that has arrived holds a *seat*: one of the N names ``NAME/barrier/GENERATION/0`` to ``N-1``, in EX. So its
arrival ends with its process. Parties arrive one at a time, while they hold the lock ``NAME/barrier``, the *gate*,
in EX. Who takes the last free seat opens the barrier: it writes the next generation into the gate's value block.
All parties keep the gate in NL, which keeps the block, and a notifier tells them to read it again.

A process group alone would not do. Its views order arrivals and deaths, but who joins does not know what was
before, and a group goes on in a minority.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from dlm.client.session.deadline import GRACE_S, Deadline
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.requests import LockRequest, first_answered
from dlm.client.session.session import Session
from dlm.errors import LockBusy, LockTimeout
from dlm.protocol.passage import LAST_GENERATION, MAGIC, STATE
from dlm.recipes.notifier import Notifier
from dlm.types.locks import Flag, Mode

if TYPE_CHECKING:
    from dlm.recipes.barrier import BarrierBase, Passed

FIRST_LOOK = 8  #: seats that an arriving party checks first


class FormerRecipe:
    """The arrival at one barrier. Leaving is the same in both recipes."""

    def __init__(self, barrier: BarrierBase) -> None:
        self.name, self.parties, self._gate = barrier.name, barrier.parties, barrier._gate
        self._ask, self._too_late, self._mismatch = barrier._ask, barrier._too_late, barrier._mismatch

    async def arrive(self, claims: Claims, session: Session, deadline: Deadline) -> Passed:
        """Wait until the barrier has opened."""
        notifier = await Notifier.open(claims, session, "barrier", self.name, deadline)
        gate = await self._ask(claims, session, self._gate, Mode.EX, deadline).granted()
        known, generation = self._state(gate)
        number, seat, last = await self._sit(claims, session, generation, deadline.patient())
        since, notifier.farewell = (notifier.heard.notifications, notifier.heard.deaths), last
        state = None if known and not last else STATE.pack(MAGIC, self.parties, generation + last)
        await gate._convert(Mode.NL, deadline.patient().rest(), value=state)
        if not last and not await self._opens(gate, seat, generation, notifier, since, deadline):
            await self._give_up(gate, seat, generation, deadline)
        notifier._abandon()
        return generation, number, seat, gate, [self._seat(generation, each) for each in range(self.parties)]

    def _state(self, gate: LockHandle) -> tuple[bool, int]:
        """True if the gate's value block is written and valid; and the generation that is arriving.

        The bytes are right even if the block is not *valid*, as only a conversion changes them.
        """
        if len(gate.value) != STATE.size:
            return False, 0
        magic, parties, generation = STATE.unpack(gate.value)
        if magic != MAGIC or parties != self.parties or generation == LAST_GENERATION:
            raise self._mismatch(gate.value)
        return gate.value_valid, generation

    async def _sit(
        self, claims: Claims, session: Session, generation: int, deadline: Deadline
    ) -> tuple[int, LockHandle, bool]:
        """Take a free seat. Return its number and lock, and whether all others are taken.

        Who holds the gate is the only one to take a seat. The exception is a party that was cut off, has lost the
        gate and does not know it yet. It may still take one seat, and counts as arrived and dead. So no party may
        take a second seat only to see whether it is free. It checks that with CR locks, which do not exclude each
        other.
        """
        seats = [self._seat(generation, number) for number in range(self.parties)]
        while True:
            free = await self._free_seats(claims, session, seats, deadline)
            for number in free:
                asked = self._ask(claims, session, seats[number], Mode.EX, deadline, Flag.NOQUEUE)
                if seat := await asked.if_free(relied_on=True):
                    return number, seat, len(free) == 1
            if deadline.over:
                raise self._too_late(deadline)
            waits = [
                LockRequest(claims, LockHandle(session, seat, Mode.EX), deadline, apart=True) for seat in seats
            ]
            (await first_answered(waits, deadline)).held._abandon()

    async def _free_seats(
        self, claims: Claims, session: Session, seats: list[bytes], deadline: Deadline
    ) -> list[int]:
        """Return the numbers of at least two free seats, or of all if there are fewer.

        Two are enough to know that this party is not the last. The seats are checked in random, growing portions,
        because in a fixed order each party would check the seats of all who came before it.
        """
        unchecked, size = list(range(self.parties)), FIRST_LOOK
        Random(session.clock_us()).shuffle(unchecked)
        free: list[int] = []
        while unchecked and len(free) < 2:
            portion, unchecked, size = sorted(unchecked[:size]), unchecked[size:], 2 * size
            looks = {n: self._ask(claims, session, seats[n], Mode.CR, deadline, Flag.NOQUEUE) for n in portion}
            free += [number for number, look in looks.items() if await look.if_free()]
            Claims([look.held for look in looks.values()])._abandon()
        return free

    def _seat(self, generation: int, number: int) -> bytes:
        return b"%s/%x/%d" % (self._gate, generation, number)

    # -- waiting

    async def _opens(
        self,
        gate: LockHandle,
        seat: LockHandle,
        generation: int,
        notifier: Notifier,
        since: tuple[int, int],
        deadline: Deadline,
    ) -> bool:
        """Wait until the barrier has opened. Return ``False`` at the deadline. Raises ``LockLost``."""
        heard, deaths = since  # when the barrier was known not to be open
        try:
            while await notifier.wait(heard, deadline, lambda: is_gone(seat)):
                heard, now = notifier.heard.notifications, notifier.heard.deaths
                thorough, deaths = now != deaths, now
                if thorough:  # who died may have held the gate, and may have opened the barrier
                    await gate._convert(Mode.EX, deadline.rest())
                await gate._convert(Mode.NL, (deadline.patient() if thorough else deadline).rest())
                if self._state(gate)[1] > generation:
                    return True
        except LockTimeout:
            pass
        if is_gone(seat):
            seat.check()
        return False

    async def _give_up(self, gate: LockHandle, seat: LockHandle, generation: int, deadline: Deadline) -> None:
        """At the deadline: return if the barrier has opened, else raise ``LockTimeout``."""
        try:
            await gate._convert(Mode.EX, GRACE_S)
            if self._state(gate)[1] > generation:
                await gate._convert(Mode.NL, GRACE_S)
                return
        except (LockTimeout, LockBusy):  # busy: the last conversion has no outcome yet
            pass
        await seat._released_by(
            None, seat._record.unlock(wait=gate.mode is Mode.EX)
        )  # before the gate lets the next in
        raise self._too_late(deadline)


def is_gone(seat: LockHandle) -> bool:
    """True if the seat is lost. A lease that has run out may come back."""
    return seat._loss_now() not in (None, "lease")
