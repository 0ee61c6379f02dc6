"""The semaphore of release 0.6.0, which needs only plain locks. The next release can delete this file.

A call uses it if a node runs 0.6.0, or if the table cannot see all of the semaphore's names at that moment.

Who wants to wait queues for the gate in EX. Its holder requests all N permits at once, and its node withdraws the
rest when one is granted. So a waiter that is stopped costs one permit at most. Each permit has an NL lock on the
gate as well, which keeps the value block with the size.

No event reports that the holder of the gate is paused, so those behind it poll, and then look for free permits
themselves. Three rules keep that cost independent of the queue:

- Only the first waiter of each session polls. The others sleep until it leaves the queue.
- The more sessions wait, the longer each one pauses, so together they poll at a constant rate.
- A poll reads summaries, which do not list the waiters.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any

from dlm.client.session.deadline import Deadline
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.inspection import Summary, summary_of
from dlm.client.session.requests import LockRequest, first_answered
from dlm.client.session.session import Session
from dlm.errors import LockCancelled, LockLost, NotHeld
from dlm.protocol.permits import Size, permit_name
from dlm.types.locks import NO_FLAGS, Flag, LockInfo, Mode
from vsync.helpers.cpython import from_c
from vsync.ipc.reply import Reply, Signal

if TYPE_CHECKING:
    from dlm.recipes.semaphore import SemaphoreBase

FIRST_LOOK = 8  #: permits that are looked at together at first
POLL_MS = 500  #: the shortest pause between two polls of a session
FEW_SESSIONS = 4  #: up to this many waiting sessions use the shortest pause
LONGEST_PAUSE_MS = 60_000  #: a session must notice that a long queue has dissolved


class FormerRecipe:
    """One call of a semaphore."""

    def __init__(self, semaphore: SemaphoreBase[Any]) -> None:
        self._semaphore, self._gate = semaphore, semaphore._gate
        self._size = Size(semaphore.permits, semaphore._resizable)
        self._slots = [permit_name(self._gate, number) for number in range(self._size.permits)]

    async def take(self, claims: Claims, session: Session, deadline: Deadline) -> tuple[LockHandle, LockHandle]:
        """Return the lock that is a permit, and the NL lock on the gate."""
        gate, slot = await self._at_gate(claims, session, deadline)
        waits = gate.mode is Mode.EX
        if not self._agree(gate) and not waits and slot is None:
            await gate._convert(Mode.EX, deadline.rest())  # refused if another client is writing the number
            self._agree(gate)
        replies: list[Reply] = []  # to the requests for permits; a refusal names the holder
        slot = slot or await self._find(claims, session, deadline, gate.fence, replies)
        if slot is None and waits and not deadline.over:
            slot = await self._next_free(claims, session, deadline, replies)
        if slot is None:
            raise self._semaphore._too_late(deadline, replies[-1].error)
        if gate.mode is Mode.EX:
            gate = await self._leave_gate(claims, gate, deadline.patient())
        gate._choose_keep(self._semaphore._keep)
        if gate._record.keep and not gate._loss_now():  # its value block has the number of permits
            await gate._keep_now(deadline)
        if slot._loss_now():  # while it left the gate
            await slot._wait_for_lease(deadline)
        self._semaphore._last = self._slots.index(slot.name)
        return slot, gate

    async def _next_free(
        self, claims: Claims, session: Session, deadline: Deadline, replies: list[Reply]
    ) -> LockHandle | None:
        """Request all permits, and return the first that is granted."""
        group = next(session.serials)
        asked = [self._ask(claims, session, number, deadline, one_of=group) for number in range(self._size.permits)]
        first = await first_answered(asked, deadline)
        replies.append(first.reply)
        try:
            return await first.if_free(relied_on=True)
        except LockCancelled:
            if not deadline.over:  # else another one was granted just after it had been given up
                raise
            return None

    async def _at_gate(
        self, claims: Claims, session: Session, deadline: Deadline
    ) -> tuple[LockHandle, LockHandle | None]:
        """Return the gate in EX. A try gets it in NL, and so does a call whose time is over in the queue, or that
        has found a permit there. Return that permit, too.
        """
        slot = None
        if deadline.timeout != 0:
            gate = LockHandle(session, self._gate, Mode.EX)
            gate._choose_keep(False)  # the gate of a dead waiter must be free soon
            asked = LockRequest(claims, gate, deadline)
            slot = await self._past_stopped_waiter(claims, asked, deadline)
            # The gate may have been granted during the search, and only its holder can record the number.
            if (slot is None or asked.reply.settled) and await asked.if_free() is not None:
                return gate, slot
            gate._abandon()
        return await self._keep_gate(claims, session, deadline.patient() if slot else deadline), slot

    async def _past_stopped_waiter(
        self, claims: Claims, gate: LockRequest[LockHandle], deadline: Deadline
    ) -> LockHandle | None:
        """Wait for the gate. Return a permit instead, if one is free while the holder of the gate asks for none."""
        session, slot = gate.held._session, None
        watch = GateWatch(claims, session, self._gate, self._slots[-1])
        while slot is None and (found := await watch.until_holder_is_paused(gate.reply, deadline)):
            self._agree_with(found.value)
            if slot := await self._find(claims, session, deadline, found.holders[0].fence, []):
                watch.found_permit()
        watch._abandon()
        return slot

    async def _keep_gate(self, claims: Claims, session: Session, deadline: Deadline) -> LockHandle:
        return await LockRequest(
            claims, LockHandle(session, self._gate, Mode.NL), deadline, Flag.EXPEDITE
        ).granted()

    async def _leave_gate(self, claims: Claims, gate: LockHandle, deadline: Deadline) -> LockHandle:
        """Convert the gate to NL and return it: that lets the next waiter in and keeps the block."""
        count = None if self._agree(gate) and gate.value_valid else self._size.recorded(gate.value)
        try:
            await gate._convert(Mode.NL, deadline.rest(), value=count)
        except LockLost:  # while we waited; the permit was granted after the node joined again
            gate._abandon()
            gate = await self._keep_gate(claims, gate._session, deadline)
            self._agree(gate)
        return gate

    async def _find(
        self, claims: Claims, session: Session, deadline: Deadline, seed: int, replies: list[Reply]
    ) -> LockHandle | None:
        """Request the permits one by one, without waiting; a try also requests those that look taken.

        One by one: else the requests of others could be refused because of permits that are given back at once.
        """

        async def first_free(numbers: Sequence[int]) -> LockHandle | None:
            for number in numbers:
                asked = self._ask(claims, session, number, deadline, Flag.NOQUEUE)
                replies.append(asked.reply)
                if slot := await asked.if_free(relied_on=True):
                    return slot
            return None

        last = self._semaphore._last
        if slot := await first_free([last]):
            return slot
        passed: list[int] = []
        for numbers in self._portions(last, seed):
            taken = await self._taken(session, numbers)
            if slot := await first_free([number for number in numbers if number not in taken]):
                return slot
            passed += [number for number in numbers if number in taken]
        return await first_free(passed) if deadline.timeout == 0 else None

    def _portions(self, last: int, seed: int) -> Iterator[list[int]]:
        """Yield all numbers but ``last`` in growing portions: its successors, then the rest in a random order.

        In a fixed order each new client would look at the permits of all who came before it.
        """
        others = [*range(last + 1, self._size.permits), *range(last)]
        yield sorted(others[:FIRST_LOOK])
        rest, size = others[FIRST_LOOK:], FIRST_LOOK
        Random(seed).shuffle(rest)
        while rest:
            yield rest[:size]
            rest, size = rest[size:], 2 * size

    def _ask(
        self,
        claims: Claims,
        session: Session,
        number: int,
        deadline: Deadline,
        flags: Flag = NO_FLAGS,
        one_of: int = 0,
    ) -> LockRequest[LockHandle]:
        slot = self._semaphore._handle(session, self._slots[number])
        return LockRequest(claims, slot, deadline, flags, apart=True, one_of=one_of)

    async def _taken(self, session: Session, numbers: Sequence[int]) -> set[int]:
        """Return those of these permits that this node knows to be taken. ``ls`` would ask other nodes."""
        args = {"space": session.space, "local": True}
        asked = {number: session.request("show", {"name": self._slots[number], **args}) for number in numbers}
        taken = set()
        for number, reply in asked.items():
            with suppress(NotHeld):
                info = LockInfo._from_row(await session.answer(reply))
                if info.holders or info.converting or info.waiters:
                    taken.add(number)
        return taken

    def _agree(self, gate: LockHandle) -> bool:
        return self._agree_with(gate.value)

    def _agree_with(self, value: bytes) -> bool:
        """True if the gate's value block has the size. Raises ``InvalidRequest`` if it has another."""
        if not self._size.fits(value):
            raise self._semaphore._mismatch(value)
        return value == self._size.recorded(value)


class _Shared:
    """What the waiters of one session have in common. Each change is one atomic step, so there is no mutex."""

    def __init__(self) -> None:
        self.waiters: list[GateWatch] = []
        self.next_poll = Deadline(POLL_MS / 1000)
        self.idle_fence: int | None = None  #: of the gate's holder, if it requested no permit at the last poll


class GateWatch:
    """One waiter's part in the polling. It is a claim, so a waiter that fails hands the task to the next one."""

    def __init__(self, claims: Claims, session: Session, gate: bytes, last_permit: bytes) -> None:
        self._session, self._gate, self._last_permit = session, gate, last_permit
        self._watches: dict[tuple[str, bytes], _Shared] = session.shared.setdefault("gate watches", {})
        self._key = session.space, last_permit
        self._shared = self._watches.get(self._key) or _Shared()
        self._promoted = Signal()
        claims.append(self)
        self._watches[self._key] = self._shared
        self._shared.waiters.append(self)

    async def until_holder_is_paused(self, granted: Reply, deadline: Deadline) -> Summary | None:
        """Return the gate if its holder seems to be paused, or ``None`` when the wait for the gate is over.

        A running holder has a request for each permit, so it is enough to check the one that it requests last.
        During a grace period the table shows a holder that has not been told of its grant, and may be the caller.
        """
        session, shared, wait = self._session, self._shared, self._session.driver.wait
        await wait(
            lambda: granted.settled or shared.waiters[:1] == [self], deadline.rest(), granted, self._promoted
        )
        while not await wait(granted.done, deadline.within(shared.next_poll.rest() or 0), granted):
            if deadline.over:
                break
            permit = await summary_of(session, self._last_permit, deadline)
            gate = await summary_of(session, self._gate, deadline)
            shared.next_poll = self._pause(gate.waiting_sessions)
            is_idle = gate.holders and not permit.waiting_sessions and not await self._grants_wait(deadline)
            before, shared.idle_fence = shared.idle_fence, gate.holders[0].fence if is_idle else None
            if is_idle and shared.idle_fence == before and not granted.settled:
                return gate
        return None

    async def _grants_wait(self, deadline: Deadline) -> bool:
        """True if the node defers its grants. A permit could then not be taken anyway."""
        reply = self._session.request("waiting", {"space": self._session.space})
        await self._session.driver.wait(reply.done, deadline.rest(), reply)
        return bool([row for row in reply.result or () if row["for"] in ("horizon", "lease")])

    def _pause(self, sessions: int) -> Deadline:
        """The pause is random, because sessions that arrived together would otherwise always poll together."""
        longest = min(POLL_MS * max(1, sessions / FEW_SESSIONS), LONGEST_PAUSE_MS)
        return Deadline(Random(self._session.clock_us()).uniform(POLL_MS, longest) / 1000)

    def found_permit(self) -> None:
        """More permits may be free, so the session's next waiter polls immediately."""
        self._shared.next_poll = Deadline(0)

    def _abandon(self) -> None:
        """Stop watching. Repeating the call is harmless."""
        waiters = self._shared.waiters
        try:
            waiters.remove(self)
        except ValueError as error:
            if not from_c(error):
                raise
        for first in waiters[:1]:
            first._promoted.notify()
        if not waiters and self._watches.get(self._key) is self._shared:
            self._watches.pop(self._key, None)
