"""A counter: a number in the value block of the lock ``NAME/counter``, which is changed under EX.

An open counter has an NL lock on that name, which keeps the block.
"""

from __future__ import annotations

import operator
from typing import Any, Self

from dlm.errors import InvalidRequest, LockLost, NotConnected, NotHeld
from dlm.session.blocks import Block
from dlm.session.deadline import FOREVER, TRY_PATIENCE_S, Deadline, Timeout
from dlm.session.flows import Claims, blocking_call, run
from dlm.session.handle import LockHandle
from dlm.session.lock_client import LockClient
from dlm.session.replies import recipe_name
from dlm.session.requests import LockRequest
from dlm.session.session import Session
from dlm.types.locks import NO_FLAGS, Flag, Mode
from dlm.types.names import name_bytes, name_text

__all__ = ["Counter", "CounterBase"]


class OutcomeUnknown(LockLost, NotConnected):
    """The lock or the daemon was lost during a change, which was made once or not at all."""


class CounterBase:
    """A whole number that the whole cluster shares. ``with locks.counter("jobs") as counter`` opens it.

    When nobody has it open any more it is forgotten, and begins at ``start`` the next time. If a process or node
    dies during a change, the change is made completely or not at all. For numbers that must never be repeated use
    a fencing token.
    """

    def __init__(self, client: LockClient[Any], name: str | bytes, start: int = 0) -> None:
        self.name = name_bytes(name) and recipe_name(name)  # it may be empty
        self.start = _whole(start)
        self._client = client
        self._key = self.name + b"/counter"
        self._keepers: list[LockHandle] = []  #: the NL locks; the last one counts

    async def _open(self, claims: Claims) -> Self:
        keeper = await self._lock(claims, Mode.NL, FOREVER)
        claims.append(self)
        self._keepers.append(keeper)
        return self

    def abandon(self) -> None:
        """Close the counter."""
        Claims(self._keepers).abandon()
        self._keepers.clear()

    async def _read(self, claims: Claims) -> int:
        """The number now. Raises what ``add`` raises."""
        held, number = await self._number(claims, Mode.NL, FOREVER)
        held.abandon()
        return number

    async def _add(self, claims: Claims, amount: int = 1, timeout: Timeout = None) -> int:
        """Add ``amount`` and return the sum. ``timeout`` is in seconds.

        Raises ``TypeError`` if ``amount`` is no whole number, ``LockTimeout`` if nothing was added, ``NotHeld`` if
        the counter is not open, ``NotConnected``. Raises ``LockLost`` if it is not known whether it was added, and
        once if the number was forgotten with this client's daemon. Raises ``InvalidRequest`` if the value block
        has no number.
        """
        amount, deadline = _whole(amount), Deadline(timeout)
        held, number = await self._number(claims, Mode.EX, deadline)
        held.value = b"%d" % (number + amount)
        rest = deadline.rest()  # a known outcome is worth some seconds more
        try:
            await held._released_by(
                *held._release(True, False), None if rest is None else max(rest, TRY_PATIENCE_S)
            )
        except (LockLost, NotConnected) as error:
            text = f"counter {name_text(self.name)!r}: whether {amount} was added is not known: {error}"
            raise OutcomeUnknown(text, name=self.name, reason=getattr(error, "reason", "daemon_gone")) from error
        return number + amount

    async def _number(self, claims: Claims, mode: Mode, deadline: Deadline) -> tuple[LockHandle, int]:
        """Lock the counter, and return that lock and the number. Open it again if its NL lock was lost."""
        if not self._keepers:
            raise NotHeld(f"counter {name_text(self.name)!r} is not open", name=self.name)
        keeper = self._keepers[-1]
        held = await self._lock(claims, mode, deadline)
        if (lost := keeper.loss_error()) is not None and lost.reason != "lease":
            again = await self._request(claims, held._session, Mode.NL, deadline.patient())
            self._keepers.append(again)
            claims.remove(again)
            if not held.value and lost.reason != "forked":
                lost.add_note(f"nobody else had the counter open: it begins again at {self.start}")
                raise lost
        return held, self._number_in(held)

    def _number_in(self, held: LockHandle) -> int:
        try:
            return int(held.value) if held.value else self.start
        except ValueError:
            text = f"counter {name_text(self.name)!r} has no number: another program has written its value block"
            raise InvalidRequest(text, code="mismatch") from None

    async def _lock(self, claims: Claims, mode: Mode, deadline: Deadline) -> LockHandle:
        return await self._client.attempt(
            lambda session: self._request(claims, session, mode, deadline), claims, deadline, self._key
        )

    async def _request(self, claims: Claims, session: Session, mode: Mode, deadline: Deadline) -> LockHandle:
        flags = Flag.EXPEDITE if mode is Mode.NL else NO_FLAGS
        try:
            return await LockRequest(claims, LockHandle(session, self._key, mode), deadline, flags, xid=0).granted()
        except LockLost as lost:
            if session.closed:  # just after the grant: nothing has been added
                raise NotConnected(str(lost)) from lost
            raise

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r}>"


class Counter(CounterBase, Block["Counter"]):
    """A counter for threads; see ``CounterBase``."""

    value = property(blocking_call(CounterBase._read))
    add = blocking_call(CounterBase._add)

    def _enter(self, claims: Claims) -> Counter:
        return run(self._open(claims))

    def _exit(self, value: object, error: BaseException | None) -> None:
        self.abandon()


def _whole(number: Any) -> int:
    if isinstance(number, float) and number.is_integer():
        return int(number)
    if not hasattr(number, "__index__"):
        raise TypeError(f"a counter takes whole numbers, not {number!r}")
    return operator.index(number)
