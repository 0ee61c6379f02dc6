"""A counter: a number in the value block of the lock ``NAME/counter``, which is changed under EX.

An open counter has an NL lock on that name, which keeps the block. If that lock is lost, it is taken again in the
background, so that the number outlives restarts of one node after another.

Meanwhile the number may have been forgotten, and somebody may have begun it again. So each *life* of the number has
an id in the block of ``NAME/counter/life``, written with its first change. An open counter keeps that block, too.
"""

from __future__ import annotations

import contextlib
import operator
from contextlib import suppress
from typing import Any, Self

from dlm.errors import DLMError, InvalidRequest, LockLost, NotConnected, NotHeld
from dlm.recipes.copying import ProcessBound
from dlm.recipes.mistakes import needs_client
from dlm.recipes.queries import granted_to_query
from dlm.session.any_handle import POLL_S
from dlm.session.blocks import Block
from dlm.session.core.states import RESUMABLE_REASONS
from dlm.session.deadline import FOREVER, TRY_PATIENCE_S, Deadline, Timeout
from dlm.session.flows import Claims, blocking_call, run
from dlm.session.handle import LockHandle
from dlm.session.lock_client import LockClient
from dlm.session.replies import recipe_name, too_late
from dlm.session.requests import LockRequest
from dlm.session.session import Session
from dlm.types.locks import NO_FLAGS, Flag, Mode
from dlm.types.names import name_bytes, name_text


class OutcomeUnknown(LockLost, NotConnected):
    """The lock or the daemon was lost during a change, which was made once or not at all."""


class CounterBase(ProcessBound):
    """The logic that ``Counter`` and ``AsyncCounter`` share."""

    @needs_client("counter(name)")
    def __init__(self, client: LockClient[Any], name: str | bytes, start: int = 0) -> None:
        self.name: bytes = name_bytes(name) and recipe_name(name)  #: The name of the counter, as bytes.
        self.start: int = _whole(start)  #: The value at which a new or forgotten counter starts.
        self._client = client
        self._key = self.name + b"/counter"
        self._life_key = self._key + b"/life"
        self._anchors: list[LockHandle] = []  #: the NL locks, in pairs for both names; the last pair counts
        self._lost: LockLost | None = None  #: a pair was lost, and the number has not been compared since
        self._life = b""  #: the id that this object has seen last

    async def _open(self, claims: Claims) -> Self:
        pair = await self._client.attempt(lambda s: self._pair(claims, s, FOREVER), claims, FOREVER, self._key)
        claims.append(self)
        self._hold(pair)
        return self

    async def _pair(self, claims: Claims, session: Session, deadline: Deadline) -> list[LockHandle]:
        """Take the NL locks. That of the number comes first, so an id never outlives its number."""
        anchor = await self._request(claims, session, Mode.NL, deadline)
        pair = [anchor, await self._request(claims, session, Mode.NL, deadline, self._life_key)]
        if anchor._record.keep:
            await pair[0]._keep_now(deadline, *pair[1:])
        return pair

    def _hold(self, pair: list[LockHandle]) -> None:
        self._anchors += pair
        pair[0]._record.keeps_block = True
        self._watch(pair[0])

    def _watch(self, anchor: LockHandle) -> None:
        session = anchor._session
        if session.connection.reconnect:
            session.watch.add(anchor, lambda *_: session.driver.spawn(lambda: self._open_again(anchor)))

    async def _open_again(self, anchor: LockHandle) -> None:
        """The NL lock is not valid. Wait for it, or for a daemon that gives another one."""
        connection, claims = self._client.connection, Claims()
        while self._anchors[-2:-1] == [anchor] and not connection.closed:
            if (reason := anchor.loss_now()) is None:
                self._watch(anchor)
                return
            if reason not in ("lease", *RESUMABLE_REASONS):  # somebody wants it gone
                return
            with suppress(DLMError):
                if reason != "lease":
                    await self._client.attempt(lambda session: self._renew(claims, session, FOREVER))
                    claims.abandon()  # a restart may have kept the first lock of an interrupted attempt
                    return
            claims.abandon()
            await connection.watch.driver.wait(lambda: connection.closed, connection.pause_s())

    async def _renew(self, claims: Claims, session: Session, deadline: Deadline) -> None:
        """Replace NL locks that are lost. A suspended one may turn out so, and any request would expire it."""
        former = self._anchors[-2:]

        def are_decided() -> bool:
            return bool(session.closed) or True not in [each._is_undecided() for each in former]

        if session.keeper.locks and not are_decided():
            if not await session.wait(are_decided, deadline.patient().rest(), lambda: POLL_S):
                raise too_late(self.name, deadline.timeout)
            session.check_open()
        if lost := [error for each in former if (error := each.loss_error()) and error.reason != "lease"]:
            pair = await self._pair(claims, session, deadline)
            self._lost = lost[0]
            if self._anchors:  # else it was closed meanwhile
                self._hold(pair)
                claims[:] = [claim for claim in claims if claim not in pair]
            for each in former[::-1] if self._anchors else pair:
                if not each._session.foreign:
                    each.abandon()
            for each in former:  # one by one, as other threads change the list
                with contextlib.suppress(ValueError):
                    self._anchors.remove(each)

    def abandon(self) -> None:
        """Close the counter."""
        Claims(self._anchors).abandon()
        self._anchors.clear()
        self._lost, self._life = None, b""

    async def _read(self, claims: Claims) -> int:
        """The current value, read from the cluster.

        Reading is a query, so it raises :exc:`~dlm.NotConnected` or :exc:`~dlm.NoQuorum` instead of waiting out an
        outage. Otherwise, it raises the same exceptions as :meth:`~dlm.Counter.add`.
        """
        held, number = await self._number(claims, Mode.NL, FOREVER, is_query=True)
        held.abandon()
        return number

    async def _add(self, claims: Claims, amount: int = 1, timeout: Timeout = None) -> int:
        """Atomically add to the counter, and return the new value.

        Args:
            amount: The whole number to add. It may be negative.
            timeout: How many seconds to wait. ``None`` waits forever.

        Raises:
            LockTimeout: The timeout expired, and nothing was added.
            LockLost: It is unknown whether ``amount`` was added. This is also raised once if the cluster forgot the
                value while this client was disconnected.
            NotHeld: The counter is not open.
            InvalidRequest: The counter's value block contains something other than a number.
            NotConnected: The daemon is unavailable.
            TypeError: ``amount`` is not a whole number.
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
            text = f"counter {name_text(self.name)!r}: it is not known whether {amount} was added: {error}"
            raise OutcomeUnknown(text, name=self.name, reason=getattr(error, "reason", "daemon_gone")) from error
        return number + amount

    async def _number(
        self, claims: Claims, mode: Mode, deadline: Deadline, is_query: bool = False
    ) -> tuple[LockHandle, int]:
        """Lock the counter, and return that lock and the number. Open it again if its NL lock was lost."""
        if not self._anchors:
            raise NotHeld(f"counter {name_text(self.name)!r} is not open", name=self.name)

        async def step(session: Session) -> tuple[LockHandle, bytes]:
            if not is_query:  # that may wait for a quorum; the second call below replaces lost locks, too
                await self._renew(claims, session, deadline)
            held = await self._request(claims, session, mode, deadline, is_query=is_query)
            await self._renew(claims, session, deadline.patient())
            known = self._life and held.value and self._lost is None
            return held, self._life if known else await self._life_of(claims, held, deadline.patient())

        held, life = await self._client.attempt(
            step, claims, deadline, self._key, no_quorum="fail" if is_query else "wait", waits=not is_query
        )
        lost, self._lost, before, self._life = self._lost, None, self._life, life
        if lost is not None and lost.reason != "forked" and (not held.value or before not in (b"", life)):
            begins = "may have restarted" if held.value else "restarts"
            lost.add_note(f"no other client had the counter open, so it {begins} at {self.start}")
            raise lost
        return held, self._number_in(held)

    async def _life_of(self, claims: Claims, held: LockHandle, deadline: Deadline) -> bytes:
        """Return the id of the present life. Who holds the counter in EX gives it one, if it is new or has none."""
        session, writes = held._session, held.mode is Mode.EX
        if not held.value and not writes:
            return b""
        life = await self._request(claims, session, held.mode, deadline, self._life_key)
        if writes and not (held.value and life.value):
            life.value = held.fence.to_bytes(8, "big")[-session.value_limit :]
        life.abandon()
        return life.value

    def _number_in(self, held: LockHandle) -> int:
        try:
            return int(held.value) if held.value else self.start
        except ValueError:
            text = f"counter {name_text(self.name)!r} is not a number: another program has written its value block"
            raise InvalidRequest(text, code="mismatch") from None

    async def _request(
        self,
        claims: Claims,
        session: Session,
        mode: Mode,
        deadline: Deadline,
        key: bytes = b"",
        is_query: bool = False,
    ) -> LockHandle:
        flags, held = Flag.EXPEDITE if mode is Mode.NL else NO_FLAGS, LockHandle(session, key or self._key, mode)
        try:
            asked = LockRequest(claims, held, deadline, flags, no_quorum="fail" if is_query else "wait", xid=0)
            return await (granted_to_query(asked) if is_query else asked.granted())
        except LockLost as lost:
            if session.closed:  # just after the grant: nothing has been added
                raise NotConnected(str(lost)) from lost
            raise

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r}>"


class Counter(CounterBase, Block["Counter"]):
    """An integer that is shared by all nodes, returned by :meth:`dlm.Client.counter`.

    Open it with ``with locks.counter("jobs") as counter``. When no program has the counter open any more, its value
    is forgotten, and it begins at ``start`` the next time. If you need numbers that never repeat, use fencing
    tokens instead.

    If a process or node dies during an update, the update is applied either completely or not at all.
    """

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
        raise TypeError(f"a counter accepts only integers, not {number!r}")
    return operator.index(number)
