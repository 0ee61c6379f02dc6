"""A barrier: N parties wait for each other, as often as they like. Dead parties do not count.

A party that has arrived holds a *seat*: one of the N names ``NAME/barrier/GENERATION/0`` to ``N-1``, in EX. So its
arrival ends with its process. Parties arrive one at a time, while they hold the lock ``NAME/barrier``, the *gate*,
in EX. Who takes the last free seat opens the barrier: it writes the next generation into the gate's value block.
All parties keep the gate in NL, which keeps the block, and a notifier tells them to read it again.

A process group alone would not do. Its views order arrivals and deaths, but who joins does not know what was
before, and a group goes on in a minority.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from random import Random
from typing import Any

from dlm.errors import InvalidRequest, LockBusy, LockTimeout
from dlm.recipes.copying import Portable
from dlm.recipes.mistakes import needs_client
from dlm.recipes.notifier import Notifier
from dlm.session.any_handle import add_loss
from dlm.session.blocks import Block
from dlm.session.deadline import GRACE_S, Deadline, Timeout, checked_timeout
from dlm.session.flows import Claims, blocking_call, run
from dlm.session.handle import LockHandle
from dlm.session.lock_client import LockClient
from dlm.session.replies import recipe_name
from dlm.session.requests import LockRequest, first_answered
from dlm.session.session import Session
from dlm.types.locks import NO_FLAGS, Flag, Mode
from dlm.types.names import name_text

MAX_PARTIES = 256
FIRST_LOOK = 8  #: seats that an arriving party checks first
_STATE = struct.Struct(">4sIQ")  #: the gate's value block: magic, parties, generation
_MAGIC = b"bar1"
_LAST_GENERATION = (1 << 64) - 1  #: no barrier opens so often


@dataclass(frozen=True, slots=True)
class Passage:
    """One party's passage through a :class:`~dlm.Barrier`, as in ``with barrier as passage``."""

    generation: int  #: The round of the barrier. Parties that pass together have the same generation.
    number: int  #: This party's number, from 0 to ``parties - 1``. It is unique within the generation.
    seat: Any  #: a lock handle
    gate: Any
    _claims: Claims = field(repr=False, compare=False)

    @property
    def lost(self) -> Any:
        """An event that is set if the barrier stops counting this party. It is relevant only inside the block."""
        return self.seat.lost

    @property
    def wait_valid(self) -> Any:
        """Call it like :meth:`dlm.Held.wait_valid`, to continue in the block after ``lost`` was set."""
        return self.seat.wait_valid


class BarrierBase(Portable):
    """The logic that ``Barrier`` and ``AsyncBarrier`` share."""

    @needs_client("barrier(name, parties)")
    def __init__(self, client: LockClient[Any], name: str | bytes, parties: int, timeout: Timeout = None) -> None:
        """``timeout``, in seconds, is the default for all waits. Raises ``InvalidRequest``."""
        self.name: bytes = recipe_name(name)  #: The name of the barrier, as bytes.
        if not 1 <= parties <= MAX_PARTIES:
            raise InvalidRequest(f"a barrier must have 1..{MAX_PARTIES} parties, not {parties!r}")
        self.parties = parties  #: How many parties must arrive before the barrier opens.
        #: The default timeout of all waits, in seconds. ``None`` waits forever.
        self.timeout: float | None = checked_timeout(timeout)
        self._client = client
        self._gate = self.name + b"/barrier"

    async def _wait(self, claims: Claims, timeout: Timeout = None) -> int:
        """Wait until all parties have arrived. If the call fails, this party does not count as arrived.

        Args:
            timeout: How many seconds to wait. ``None`` uses the barrier's own ``timeout``.

        Returns:
            The number of this party, from 0 to ``parties - 1``.

        Raises:
            LockTimeout: Not all parties arrived in time.
            LockLost: The node was partitioned from the cluster during the wait.
            InvalidRequest: The barrier is in use with a different number of parties.
            NotConnected: The daemon is unavailable.
        """
        passage = await self._arrive(claims, self.timeout if timeout is None else timeout)
        claims.abandon()
        return passage.number

    # -- arriving

    async def _arrive(self, claims: Claims, timeout: Timeout) -> Passage:
        """A party whose daemon ends does not arrive again: the barrier may have opened with it."""
        deadline = Deadline(timeout)
        return await self._client.attempt(
            lambda session: self._through(claims, session, deadline), claims, deadline, self.name, repeat=False
        )

    async def _through(self, claims: Claims, session: Session, deadline: Deadline) -> Passage:
        notifier = await Notifier.open(claims, session, "barrier", self.name, deadline)
        gate = await self._ask(claims, session, self._gate, Mode.EX, deadline).granted()
        known, generation = self._state(gate)
        number, seat, last = await self._sit(claims, session, generation, deadline.patient())
        since, notifier.farewell = (notifier.heard.notifications, notifier.heard.deaths), last
        state = None if known and not last else _STATE.pack(_MAGIC, self.parties, generation + last)
        await gate._convert(Mode.NL, deadline.patient().rest(), value=state)
        if not last and not await self._opens(gate, seat, generation, notifier, since, deadline):
            await self._give_up(gate, seat, generation, deadline)
        notifier.abandon()
        return Passage(generation, number, seat, gate, claims)

    def _ask(
        self, claims: Claims, session: Session, name: bytes, mode: Mode, deadline: Deadline, flags: Flag = NO_FLAGS
    ) -> LockRequest[LockHandle]:
        held = self._client.handle_class(session, name, mode)
        held._choose_keep(False)  # a party counts by its place in a process group, which does not move
        return LockRequest(claims, held, deadline, flags)

    def _state(self, gate: LockHandle) -> tuple[bool, int]:
        """True if the gate's value block is written and valid; and the generation that is arriving.

        The bytes are right even if the block is not *valid*, as only a conversion changes them.
        """
        if len(gate.value) != _STATE.size:
            return False, 0
        magic, parties, generation = _STATE.unpack(gate.value)
        if magic != _MAGIC or parties != self.parties:
            text = f"barrier {name_text(self.name)!r} is in use with {parties} parties, not {self.parties}"
            raise InvalidRequest(text, code="mismatch")
        if generation == _LAST_GENERATION:
            text = f"barrier {name_text(self.name)!r} cannot open: another program has written its value block"
            raise InvalidRequest(text, code="mismatch")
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
            (await first_answered(waits, deadline)).held.abandon()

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
            Claims([look.held for look in looks.values()]).abandon()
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
            while await notifier.wait(heard, deadline, lambda: _gone(seat)):
                heard, now = notifier.heard.notifications, notifier.heard.deaths
                thorough, deaths = now != deaths, now
                if thorough:  # who died may have held the gate, and may have opened the barrier
                    await gate._convert(Mode.EX, deadline.rest())
                await gate._convert(Mode.NL, (deadline.patient() if thorough else deadline).rest())
                if self._state(gate)[1] > generation:
                    return True
        except LockTimeout:
            pass
        if _gone(seat):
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

    def _too_late(self, deadline: Deadline) -> LockTimeout:
        what = f"barrier {name_text(self.name)!r}: not all {self.parties} parties arrived"
        text = f"{what} within {deadline.timeout or 0:g} s"
        return LockTimeout(text, name=self.name, timeout=deadline.timeout)

    # -- leaving

    async def _leave(self, passage: Passage, error: BaseException | None) -> None:
        """Wait until all others have left or died. After an exception leave without waiting."""
        claims, session, deadline = passage._claims, passage.seat._session, Deadline(self.timeout)
        if session.foreign:
            return
        seat = passage.seat
        lost = seat.loss_error(is_final=True) or (
            seat._interruption() if seat._is_doubted and error is None else None
        )
        seat.abandon()
        for number in range(self.parties if error is None and lost is None else 0):
            asked = self._ask(claims, session, self._seat(passage.generation, number), Mode.CR, deadline)
            (await asked.granted()).abandon()
        claims.abandon()
        if lost is not None:
            add_loss(error, lost)

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r} parties={self.parties} timeout={self.timeout}>"


class Barrier(BarrierBase, Block[Passage]):
    """A barrier at which a fixed number of parties wait for each other, returned by :meth:`dlm.Client.barrier`.

    :meth:`~dlm.Barrier.wait` returns when all parties are waiting. ``with barrier:`` is a double barrier: all
    parties enter the block together, and all survivors leave it together. The object is reusable, and several
    parties may use it simultaneously.

    Unlike a ``threading.Barrier``, this barrier does not break. If a party dies, times out or raises an exception,
    the other parties continue to wait. A party that dies after the last party has arrived still counts as arrived.
    """

    wait = blocking_call(BarrierBase._wait)

    def _enter(self, claims: Claims) -> Passage:
        return run(self._arrive(claims, self.timeout))

    def _exit(self, value: Passage, error: BaseException | None) -> None:
        run(self._leave(value, error))


def _gone(seat: LockHandle) -> bool:
    """True if the seat is lost. A lease that has run out may come back."""
    return seat.loss_now() not in (None, "lease")
