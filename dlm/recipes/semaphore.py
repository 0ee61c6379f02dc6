"""A semaphore: N permits in the whole cluster. Waiters are served in order, and the permit of a dead holder is free
again.

A permit is an exclusive lock on one of N names, ``NAME/permits/0`` to ``NAME/permits/N-1``. So losses and fencing
tokens work as for locks. Who wants to wait queues for the lock ``NAME/permits``, the *gate*. Its holder requests
all N names at once, and its node withdraws the rest when one is granted. So a waiter that is stopped
costs one permit at most. If it holds the gate, those behind it notice that and look for free permits themselves.

N is in the value block of the gate. Each permit has an NL lock on the gate as well, which keeps the block. So N can
be changed only when nobody has a permit. The number only detects mistakes: programs with different numbers compete
for the same names, so there are never more holders than the largest number. A *resizable* semaphore therefore
accepts any number, and records none, because programs that check the number would refuse it.

Costs: two requests if the last permit of this object is free. Else it looks at a few others, and at more only if
those are taken. If none is free, the holder of the gate sends 3 N requests, and others wait with one request.
"""

from __future__ import annotations

import random
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import EllipsisType, MappingProxyType
from typing import Any, Generic, TypeVar

from dlm.errors import InvalidRequest, LockCancelled, LockLost, LockTimeout, NotHeld
from dlm.recipes.copying import Portable
from dlm.recipes.gate_watch import GateWatch
from dlm.recipes.lock_object import none_if_taken
from dlm.recipes.mistakes import ExplainsMissing, NoDecorator, needs_client
from dlm.session import inspection
from dlm.session.any_handle import AnyHandle
from dlm.session.blocks import Block
from dlm.session.core.record import Released
from dlm.session.deadline import Deadline, Keep, Timeout, checked_keep, checked_max_hold, checked_timeout
from dlm.session.flows import Claims, blocking, blocking_call, run
from dlm.session.handle import H, LockHandle
from dlm.session.held import BlockingHandle, Held
from dlm.session.lock_client import LockClient
from dlm.session.replies import recipe_name, with_holders
from dlm.session.requests import LockRequest, first_answered
from dlm.session.session import Session
from dlm.types.locks import NO_FLAGS, Flag, LockInfo, Mode
from dlm.types.names import name_text
from vsync.ipc.reply import Reply

MAX_PERMITS = 1024
FIRST_LOOK = 8  #: permits that are looked at together at first
_COUNT = struct.Struct(">4sI")  #: the gate's value block
_MAGIC = b"sem1"


class PermitBase(AnyHandle, Generic[H]):
    """One permit that is held. ``number`` is 0 to N-1; no two holders have the same at once."""

    def __init__(self, name: bytes, number: int, slot: H, gate: LockHandle) -> None:
        self.name = name  #: The name of the semaphore, as bytes.
        #: The number of this permit, from 0 to ``permits - 1``. No two holders have the same number simultaneously.
        self.number = number
        self.held = slot  #: The handle of the underlying lock.
        self._session = slot._session
        self._gate = gate

    @property
    def fence(self) -> int:
        """The fencing token. It increases with each successive holder of the same permit ``number``."""
        return self.held.fence

    @property
    def _parts(self) -> Sequence[LockHandle]:
        return (self.held,)

    def _release(self, wait: bool, invalidate: bool) -> Released:
        released = self.held._release(wait, invalidate)
        self._gate.abandon()
        return released

    def abandon(self) -> None:
        self.held.abandon()
        self._gate.abandon()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.number} of {name_text(self.name)!r}: {self.held!r}>"


T = TypeVar("T", bound=PermitBase[Any])


class SemaphoreBase(ExplainsMissing, NoDecorator, Portable, Generic[T]):
    """The logic that ``Semaphore`` and ``AsyncSemaphore`` share."""

    permit_class: type[T]
    _instead_of_decorator = "use a `with` statement in the function"
    _instead_of = MappingProxyType(
        {"release": "use `with`, or call release() on the permit that acquire() returns"}
    )

    @needs_client("semaphore(name, permits)")
    def __init__(
        self,
        client: LockClient[Any],
        name: str | bytes,
        permits: int,
        timeout: Timeout = None,
        keep: Keep = None,
        resizable: bool = False,
        max_hold: Timeout = None,
    ) -> None:
        """``timeout`` is how long to wait for a permit, in seconds. Raises ``InvalidRequest``, ``ValueError``."""
        self.name: bytes = recipe_name(name)  #: The name of the semaphore, as bytes.
        if not 1 <= permits <= MAX_PERMITS:
            raise InvalidRequest(f"a semaphore must have 1..{MAX_PERMITS} permits, not {permits!r}")
        self.permits = permits  #: The total number of permits in the cluster.
        #: How many seconds ``with`` and ``acquire()`` wait for a permit. ``None`` waits forever.
        self.timeout: float | None = checked_timeout(timeout)
        self._client = client
        self._keep = checked_keep(keep)
        self._resizable = resizable
        self._max_hold = checked_max_hold(max_hold)
        self._gate = self.name + b"/permits"
        self._slots = [b"%s/%d" % (self._gate, number) for number in range(permits)]
        self._last = 0  #: the last permit: it is likely to be free, and its name private to this node

    async def _acquire(self, claims: Claims, timeout: Timeout | EllipsisType = ...) -> T:
        """Acquire a permit, and return it.

        Waiters are served in FIFO order across the whole cluster. If the call fails, its requests are withdrawn.

        Args:
            timeout: How many seconds to wait. The default is the semaphore's ``timeout``. ``None`` waits forever.
                With 0, the call does not wait for other holders, and may take a permit ahead of waiting clients.

        Raises:
            LockTimeout: No permit became available in time.
            InvalidRequest: The semaphore is in use with a different number of permits, and is not ``resizable``.
            NoQuorum: ``timeout`` is 0, and the node has no quorum.
            NotConnected: The daemon is unavailable.
            TypeError: ``timeout`` is a boolean.
        """
        if isinstance(timeout, bool):  # the first argument of ``threading.Semaphore.acquire`` is ``blocking``
            raise TypeError(
                f"the first argument is the timeout, not {timeout}: write acquire() to wait, try_acquire() not to "
                "wait, or timeout=…"
            )
        deadline = Deadline(self.timeout if timeout is ... else timeout)
        return await self._client.attempt(lambda s: self._take(claims, s, deadline), claims, deadline, self.name)

    async def _try_acquire(self, claims: Claims) -> T | None:
        """Acquire and return a permit if one is free. Otherwise, return ``None``.

        Apart from :exc:`~dlm.LockTimeout`, it raises the same exceptions as :meth:`~dlm.Semaphore.acquire`.
        """
        return await none_if_taken(self._acquire(claims, 0))

    async def _holders(self, *, fresh: bool = False) -> list[LockInfo]:
        """Return a :class:`~dlm.LockInfo` for each permit in use. Its name ends with the number of the permit.

        Args:
            fresh: See :meth:`dlm.Client.show`.
        """
        prefix = self._gate + b"/"
        listed = await inspection.ls(self._client, prefix, fresh=fresh)
        found = {info.name.removeprefix(prefix): info for info in listed if info.holders is not None}
        numbers = (b"%d" % number for number in range(MAX_PERMITS if self._resizable else self.permits))
        return [found[number] for number in numbers if number in found]

    # -- finding a permit

    async def _take(self, claims: Claims, session: Session, deadline: Deadline) -> T:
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
            raise with_holders(self._too_late(deadline), replies[-1].error)
        if gate.mode is Mode.EX:
            gate = await self._leave_gate(claims, gate, deadline.patient())
        gate._choose_keep(self._keep)
        if gate._record.keep and not gate.loss_now():  # its value block has the number of permits
            await gate._keep_now(deadline)
        if slot.loss_now():  # while it left the gate
            await slot._wait_for_lease(deadline)
        number = self._last = self._slots.index(slot.name)
        return self.permit_class(self.name, number, slot, gate)

    async def _next_free(
        self, claims: Claims, session: Session, deadline: Deadline, replies: list[Reply]
    ) -> LockHandle | None:
        """Request all permits, and return the first that is granted."""
        group = next(session.serials)
        asked = [self._ask(claims, session, number, deadline, one_of=group) for number in range(self.permits)]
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
            gate.abandon()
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
        watch.abandon()
        return slot

    async def _keep_gate(self, claims: Claims, session: Session, deadline: Deadline) -> LockHandle:
        return await LockRequest(
            claims, LockHandle(session, self._gate, Mode.NL), deadline, Flag.EXPEDITE
        ).granted()

    async def _leave_gate(self, claims: Claims, gate: LockHandle, deadline: Deadline) -> LockHandle:
        """Convert the gate to NL and return it: that lets the next waiter in and keeps the block."""
        count = None if self._agree(gate) and gate.value_valid else self._record(gate)
        try:
            await gate._convert(Mode.NL, deadline.rest(), value=count)
        except LockLost:  # while we waited; the permit was granted after the node joined again
            gate.abandon()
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

        last = self._last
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
        others = [*range(last + 1, self.permits), *range(last)]
        yield sorted(others[:FIRST_LOOK])
        rest, size = others[FIRST_LOOK:], FIRST_LOOK
        random.Random(seed).shuffle(rest)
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
        slot = self._client.handle_class(session, self._slots[number], Mode.EX)
        slot._choose_keep(self._keep)
        slot._limit_hold(self._max_hold)  # not the gate: it is held during the wait, and blocks nobody afterwards
        return LockRequest(claims, slot, deadline, flags, apart=True, one_of=one_of)

    async def _taken(self, session: Session, numbers: Sequence[int]) -> set[int]:
        """Return those of these permits that this node knows to be taken. ``ls`` would ask other nodes."""
        args = {"space": session.space, "local": True}
        asked = {number: session.request("show", {"name": self._slots[number], **args}) for number in numbers}
        taken = set()
        for number, reply in asked.items():
            with suppress(NotHeld):
                info = LockInfo.from_row(await session.answer(reply))
                if info.holders or info.converting or info.waiters:
                    taken.add(number)
        return taken

    def _record(self, gate: LockHandle) -> bytes:
        """Return the gate's value block. The magic alone tells operators' tools that this name is a semaphore."""
        if not self._resizable:
            return _COUNT.pack(_MAGIC, self.permits)
        return gate.value if self._agree(gate) else _MAGIC

    def _agree(self, gate: LockHandle) -> bool:
        return self._agree_with(gate.value)

    def _agree_with(self, value: bytes) -> bool:
        """True if the gate's value block has the number of permits. Raises ``InvalidRequest`` if it has another.

        The bytes are right even if the block is not *valid*, as nothing else is ever written.
        """
        if self._resizable:
            return value.startswith(_MAGIC)
        if len(value) != _COUNT.size:
            return False
        magic, permits = _COUNT.unpack(value)
        if magic != _MAGIC or permits != self.permits:
            text = f"semaphore {name_text(self.name)!r} is in use with {permits} permits"
            remedy = "to change the number while it is in use, pass resizable=True"
            raise InvalidRequest(f"{text}, not {self.permits}; {remedy}", code="mismatch")
        return True

    def _too_late(self, deadline: Deadline) -> LockTimeout:
        timeout = deadline.timeout
        why = f"no permit within {timeout:g} s" if timeout else f"none of {self.permits} permits is free"
        return LockTimeout(f"semaphore {name_text(self.name)!r}: {why}", name=self.name, timeout=timeout)

    def __repr__(self) -> str:
        name = name_text(self.name)
        return f"<dlm.{type(self).__name__} {name!r} permits={self.permits} timeout={self.timeout}>"


class Permit(PermitBase[Held], BlockingHandle):
    """A permit acquired from a :class:`~dlm.Semaphore`. Leaving its ``with`` block releases it."""


class Semaphore(SemaphoreBase[Permit], Block[Permit]):
    """A cluster-wide counting semaphore, returned by :meth:`dlm.Client.semaphore`.

    ``with semaphore as permit:`` holds a :class:`~dlm.Permit` for the duration of the block. The object is
    reusable, and several threads or tasks may use it simultaneously. One thread can hold several permits.

    While any permit is held, acquiring with a different number of permits raises :exc:`~dlm.InvalidRequest`, unless
    the semaphore is ``resizable``. Deadlock detection ignores waits for a permit, because any one of the holders
    could release one.

    Example::

        import dlm

        locks = dlm.Client()
        with locks.semaphore("downloads", permits=3, timeout=10) as permit:
            print("downloading with permit", permit.number)
    """

    permit_class = Permit
    acquire = blocking_call(SemaphoreBase[Permit]._acquire)
    try_acquire = blocking_call(SemaphoreBase[Permit]._try_acquire)
    holders = blocking(SemaphoreBase._holders)

    def _enter(self, claims: Claims) -> Permit:
        return run(self._acquire(claims, self.timeout))
