"""A counter: a decimal number in the value block of the pinned name ``NAME/counter``.

The verb ``count`` adds to it without a lock (``dlm.table.facts.counters``). Where the node says that this is not
possible, the counter is changed under EX.
"""

from __future__ import annotations

import math
import operator
from typing import Any

from dlm.client.session import refusals
from dlm.client.session.flows import Claims, blocking_call
from dlm.client.session.handle import LockHandle
from dlm.client.session.lock_client import LockClient
from dlm.client.session.requests import LockRequest
from dlm.client.session.session import Session
from dlm.client.session.with_blocks import Block
from dlm.errors import InvalidRequest, LockLost, LockTimeout, NotConnected
from dlm.recipes import pins
from dlm.recipes.copying import ProcessBound
from dlm.recipes.former_release import look
from dlm.recipes.mistakes import needs_client
from dlm.recipes.observing import read
from dlm.types.locks import Mode
from dlm.types.names import name_bytes, name_text
from dlm.types.recipe_names import COUNTER
from vsync.errors import RequestFailed
from vsync.flows.deadline import FOREVER, TRY_PATIENCE_S, Deadline, Timeout
from vsync.ipc.reply import Reply

SUFFIX = b"/counter"
#: How long ``count`` is repeated while the lock is held. Callers that all queued for the lock would keep it held,
#: and so would never return to ``count``.
BUSY_S = 0.05
_COUNTABLE = range(-(1 << 63), 1 << 63)
_USE_LOCK = {"retry": "lock"}


class OutcomeUnknown(LockLost, NotConnected):
    """A change was not confirmed. It is made once or not at all."""


class CounterBase(ProcessBound):
    """The logic that ``Counter`` and ``AsyncCounter`` share."""

    @needs_client("counter(name)")
    def __init__(self, client: LockClient[Any], name: str | bytes, start: int = 0) -> None:
        self.name: bytes = name_bytes(name) and refusals.recipe_name(name)  #: The name of the counter, as bytes.
        self.start: int = _whole(start)  #: The value of the counter while it does not exist.
        self._client = client
        self._key = self.name + SUFFIX

    async def _read(self, claims: Claims) -> int:
        """The current value, read from the cluster, or ``start`` if the counter does not exist.

        Reading is a query, so it raises :exc:`~dlm.NotConnected` or :exc:`~dlm.NoQuorum` instead of waiting out an
        outage. Otherwise, it raises the same exceptions as :meth:`~dlm.Counter.add`.
        """

        async def step(session: Session) -> bytes:
            limit = Deadline(TRY_PATIENCE_S)  # for the disks
            if session.has_former_daemon:
                return (await look(claims, session, self._key, limit)).value
            return bytes((await read(session, self._key, limit))["value"])

        return self._number(await self._client._attempt(step, name=self._key, no_quorum="fail"))

    async def _add(self, claims: Claims, amount: int = 1, timeout: Timeout = None) -> int:
        """Atomically add to the counter, and return the new value. The first addition creates the counter.

        When the call returns, a majority of the nodes have the value on disk.

        Args:
            amount: The whole number to add. It may be negative.
            timeout: How many seconds to wait. ``None`` waits forever.

        Raises:
            LockTimeout: The timeout expired, and nothing was added.
            LockLost: The addition was not confirmed, because the node failed or the timeout expired. It is applied
                once or not at all.
            PermissionDenied: The counter belongs to another user.
            InvalidRequest: The counter's value block contains something other than a number (code ``mismatch``),
                the user's quota is full (``too_many``), the stored value may be old (``outdated``), or most
                nodes have no state directory (``no_state_dir``).
            NotConnected: The daemon is unavailable.
            TypeError: ``amount`` is not a whole number.
        """
        amount, deadline = _whole(amount), FOREVER if timeout is None else Deadline(timeout)

        async def step(session: Session) -> int | OutcomeUnknown | tuple[LockHandle, int]:
            result = await self._add_without_lock(session, amount, deadline)
            return await self._lock(claims, session, deadline) if result is None else result

        # The step returns ``OutcomeUnknown``, because ``attempt`` would repeat it after such an exception.
        try:
            result = await pins.naming_disks(self._client, self._client._attempt(step, claims, deadline, self._key))
        except LockTimeout as late:
            refusals.in_recipe_terms(late, self.name, "an addition to the counter")
            raise
        if isinstance(result, int):
            return result
        if isinstance(result, OutcomeUnknown):
            raise result
        held, number = result
        held.value = b"%d" % (number + amount)
        try:
            await pins.release_within(held, deadline.patient())
        except (LockLost, NotConnected) as error:
            raise self._unknown(amount, error, getattr(error, "reason", "daemon_gone")) from error
        return number + amount

    async def _delete(self, claims: Claims, timeout: Timeout = None) -> bool:
        """Delete the counter, so that its next addition begins at ``start``.

        Only its owner and operators may do that. The call can raise the exceptions of :meth:`dlm.Client.acquire`.
        After a timeout or a lost connection, the counter may have been deleted, so repeat the call.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            Whether the counter existed.
        """
        try:
            return await pins.delete(self._client, claims, self._key, timeout, COUNTER, lambda text: int(text or 0))
        except LockTimeout as late:
            refusals.in_recipe_terms(late, self.name, "the deletion of the counter")
            raise

    async def _add_without_lock(
        self, session: Session, amount: int, deadline: Deadline
    ) -> int | OutcomeUnknown | None:
        """Return ``None`` if nothing was added, and the caller has to take the lock."""
        if amount not in _COUNTABLE or self.start not in _COUNTABLE:
            return None
        args = {"space": session.space, "name": self._key, "amount": amount, "start": self.start}
        busy, pause = None, None
        while not isinstance(result := await self._count(session, args, deadline), OutcomeUnknown):
            if "value" in result:
                return int(result["value"])
            if result["retry"] == "busy":
                busy = busy or Deadline(deadline.within(BUSY_S))
                if busy.over:
                    return None
                await pins.sleep(session, pins.FIRST_PAUSE_S)
            elif result["retry"] == "disks":
                if deadline.over and (trouble := await session.disk_trouble()):
                    raise refusals.disks_too_late(self._key, deadline.timeout, trouble)
                pause = pause or pins.pauses()
                await pins.sleep(session, deadline.within(next(pause)) or pins.FIRST_PAUSE_S)
            else:
                return None
        return result

    async def _count(self, session: Session, args: dict[str, Any], deadline: Deadline) -> Any:
        """Send one addition. Return the node's result, or ``OutcomeUnknown``. If it raises, nothing was added."""
        await session.wait_for_turn(self._key, deadline)
        reply, wait_s = Reply(), None if deadline.timeout is None else deadline.patient().rest()
        try:
            session.counts.add(reply)  # before ``_has_count``, so that no other thread closes the session under it
            if not _has_count(session):
                return _USE_LOCK
            session.check_open()
            session.request("count", args, reply, math.inf if wait_s is None else wait_s)
            if not reply.settled and not await session.driver.wait(
                reply.done, 0 if reply.is_overdue else wait_s, reply
            ):
                trouble = await session.disk_trouble()
                if not reply.settled:
                    why = trouble or "the node has not replied in time"
                    return self._unknown(args["amount"], why, "disks" if trouble else "lease")
        finally:
            session.counts.discard(reply)
            if session.root.phase:  # the client may be waiting to leave this node
                session.changed.notify_only()
        if reply.error is None:
            return reply.result
        code = reply.error.code if isinstance(reply.error, RequestFailed) else None
        if code == "lost":
            return self._unknown(args["amount"], reply.error, "evicted")
        if code is None and not session.root.counts_ended:
            return self._unknown(args["amount"], reply.error, "daemon_gone")
        return refusals.result(reply, self._key)

    async def _lock(self, claims: Claims, session: Session, deadline: Deadline) -> tuple[LockHandle, int]:
        """Lock and pin the counter. Return the lock and the number."""
        held = LockHandle(session, self._key, Mode.EX)
        try:
            await LockRequest(claims, held, deadline, xid=0).granted()
            number = self._number(held.value)
            await pins.set_pin(held, True, deadline)
        except LockLost as lost:
            if session.closed:  # nothing has been added
                raise NotConnected(str(lost)) from lost
            raise
        return held, number

    def _number(self, value: bytes) -> int:
        try:
            return int(value) if value else self.start
        except ValueError:
            text = f"counter {name_text(self.name)!r} is not a number: another program has written its value block"
            raise InvalidRequest(text, code="mismatch") from None

    def _unknown(self, amount: int, why: object, reason: str) -> OutcomeUnknown:
        text = f"counter {name_text(self.name)!r}: it is not known whether {amount} was added: {why}"
        return OutcomeUnknown(text, name=self.name, reason=reason)

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r}>"


class Counter(CounterBase, Block["Counter"]):
    """An integer that is shared by all nodes, returned by :meth:`dlm.Client.counter`.

    It lasts until :meth:`delete`, and survives a crash of all nodes. If a process or node dies during an update,
    the update is applied either completely or not at all. A ``with`` block is allowed, but has no effect.
    """

    value = property(blocking_call(CounterBase._read))
    add = blocking_call(CounterBase._add)
    delete = blocking_call(CounterBase._delete)

    def _enter(self, claims: Claims) -> Counter:
        return self

    def _exit(self, value: object, error: BaseException | None) -> None:
        pass


def _has_count(session: Session) -> bool:
    """False if the node stops or drains. An unanswered request would have an unknown outcome."""
    return not session.root.phase


def _whole(number: Any) -> int:
    if isinstance(number, float) and number.is_integer():
        return int(number)
    if not hasattr(number, "__index__"):
        raise TypeError(f"a counter accepts only integers, not {number!r}")
    return operator.index(number)
