"""The handle of one lock: what a program and the recipes call. All its state is in its ``Record``.

``dlm.client.session.core.states`` says what a handle does in which state. ``dlm.client.session.held`` has the
classes for threads, and ``dlm.client.aio.held`` those for asyncio.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from operator import attrgetter
from typing import Any, TypeVar

from dlm.client.session.any_handle import POLL_S, AnyHandle
from dlm.client.session.conversion import convert
from dlm.client.session.core.lock_record import WRITERS, HoldLimit, Record, Released
from dlm.client.session.core.states import GRANTED, SUSPENDED, Attention, Event
from dlm.client.session.session import Session
from dlm.errors import InvalidRequest, LockLost, LockTimeout, NotConnected
from dlm.types.locks import NO_FLAGS, Flag, Mode, Outcome
from dlm.types.names import name_text
from vsync.flows.deadline import Deadline, Timeout

H = TypeVar("H", bound="LockHandle")
SHORTFALL = 0.01  #: the share of a hold limit that the wait for the grant may use up, to save a round trip
_UNATTENDED = Attention.UNATTENDED


def _field(name: str) -> Any:
    """Return a property for a field of the record. It is read without a call of Python code."""
    return property(attrgetter(f"_record.{name}"))


class LockHandle(AnyHandle):
    """The handle of one lock. Any thread or task of its session can use it."""

    _record_class = Record
    _period: datetime | None = None

    _serial: int = _field("serial")
    _generation: int = _field("generation")
    _lost_reason: str | None = _field("lost")
    _session: Session = _field("session")

    def __init__(self, session: Session, name: bytes, mode: Mode, serial: int | None = None) -> None:
        self._record = self._record_class(session, name, mode, next(session.serials) if serial is None else serial)
        session.register(self._record, self)

    @property
    def _parts(self) -> Sequence[LockHandle]:
        return (self,)

    @property
    def name(self) -> bytes:
        """The name of the lock, as bytes."""
        return self._record.name

    @property
    def space(self) -> str:
        """The name of the lockspace that contains the lock."""
        return self._record.space

    @property
    def held_since(self) -> float:
        """When the lock was granted, as a ``time.time()`` value."""
        return self._record.held_since

    @property
    def period(self) -> datetime:
        """The start of the period for which a job of :meth:`dlm.Client.once_per` runs, in the job's time zone.

        This is the period that the cluster records as done. Use it instead of the clock, which is already in a
        later period if the job has taken over late. The handle of any other lock raises ``AttributeError``.
        """
        if self._period is None:
            raise AttributeError("only the handle that once_per() passes to its job has a period")
        return self._period

    @property
    def outcome(self) -> Outcome:
        """The :class:`~dlm.Outcome` flags that the last successful operation reported."""
        return self._record.outcome

    @property
    def mode(self) -> Mode:
        """The mode in which the lock is guaranteed to be held.

        During a conversion, this is the strongest mode that every possible result of the conversion includes.
        """
        return self._record.mode

    @property
    def fence(self) -> int:
        """The fencing token, which increases with each grant of the name, even across crashes.

        Pass it to storage with each write, so that storage can refuse previous holders. See :doc:`/docs/fencing`.
        """
        return self._record.fence

    @property
    def value(self) -> bytes:
        """The value block, a short byte string that is stored with the name.

        This is the value that the last writer left, or the value that was assigned to this handle. A holder in mode
        PW or EX can assign bytes or a string, which is encoded as UTF-8. The new value is written when the lock is
        released, or converted to the same or a weaker mode. If the ``with`` block ends in an exception, or the
        release raises :exc:`~dlm.LockLost`, the value block is marked as invalid instead.

        An assignment raises :exc:`~dlm.InvalidRequest` in any other mode, and if the value exceeds the
        ``value_limit`` of the lockspace.
        """
        return self._record.value

    @value.setter
    def value(self, value: bytes | str) -> None:
        if self._record.mode not in WRITERS:
            raise InvalidRequest(f"mode {self._record.mode.name} may not write the value block: only PW and EX may")
        self._record.set_value(value)

    @property
    def value_valid(self) -> bool:
        """Whether the value block can be trusted.

        False if, since the block was last written, a holder in mode PW or EX has failed or has invalidated it.
        """
        return self._record.value_valid

    @property
    def released(self) -> bool:
        """True once ``release()`` has been called, even if the node has not processed the release yet."""
        return self._record.released

    @property
    def converting(self) -> bool:
        """True while a conversion is in progress."""
        return self._record.converting

    @property
    def kept(self) -> bool:
        """True if the lock would currently survive a daemon restart or a lost connection.

        See :doc:`/docs/restarts`.
        """
        return bool(self._kept_until()) and not self._record.released and self._loss_now() is None

    @property
    def valid(self) -> bool:
        """True if the lock is guaranteed to be held at this moment.

        False if it is suspended, lost or released. Reading this property sends no request to the daemon. Once it
        has been false, the release raises :exc:`~dlm.LockLost`, unless ``wait_valid`` has succeeded since. In logs
        and probes, use ``repr(held)``, which has no such effect.
        """
        record = self._record
        return self._told(record.loss_now()) is None and record.life is GRANTED and not record.released

    def _loss_now(self) -> str | None:
        return self._record.loss_now()

    def _loss_error(self, is_final: bool = False) -> LockLost | None:
        reason = self._record.loss_now()
        return None if reason is None else self._record.error_for(reason, is_final)

    def _kept_until(self) -> int:
        """Return until when it is valid without a further lease, in µs of boot time; 0 if it is not kept."""
        return self._record.kept_until()

    def _take_blocking(self) -> Mode | None:
        return self._record.take_blocking()

    def _release(self, wait: bool, invalidate: bool) -> Released:
        return self._record.release(wait, invalidate)

    def _release_work(self, wait: bool, invalidate: bool) -> Released:
        record = self._record  # the general tests would slow a cached lock
        if record.doubt or record.value_dirty:
            return super()._release_work(wait, invalidate)
        return record.release(wait, invalidate)

    def _abandon(self) -> None:
        self._record.unlock(False)

    async def _convert(
        self,
        mode: Mode | str,
        timeout: Timeout = None,
        *,
        value: bytes | str | None = None,
        invalidate: bool = False,
        flags: Flag = NO_FLAGS,
    ) -> None:
        """Change the mode of the lock without releasing it.

        A conversion to a weaker mode never waits for other holders, but other conversions may. An interrupt or a
        cancellation withdraws the conversion, unless it has already been granted. If the conversion fails, the lock
        keeps its previous mode, except as described for ``Flag.CONVDEADLK``.

        After a successful call, the handle's ``mode`` is the mode that was granted, and its ``outcome`` contains
        any :class:`~dlm.Outcome` flags that the node reported.

        A conversion that raises ``LockLost`` shows the program that the lock is invalid. A later one that succeeds
        does not replace ``wait_valid``. See :doc:`/docs/locks`.

        Args:
            mode: The new :class:`~dlm.Mode` or its name.
            timeout: How many seconds to wait. ``None`` waits forever, and 0 does not wait for other holders.
            value: A value to write to the value block. This requires a conversion from PW or EX to the same or a
                weaker mode.
            invalidate: Whether to mark the value block as invalid. This has the same requirement as ``value``.
            flags: A combination of :class:`~dlm.Flag` values; see :doc:`/docs/modes`. With ``Flag.CONVDEADLK``, the
                lock may be demoted to NL, so no mode is guaranteed until the conversion has finished.

        Raises:
            ~dlm.LockTimeout: The new mode was not granted within ``timeout``.
            ~dlm.Deadlock: The conversion would wait forever.
            ~dlm.LockLost: The lock is lost.
            ~dlm.NotHeld: The lock has been released.
            ~dlm.LockBusy: Another conversion of this lock is in progress.
            ~dlm.InvalidRequest: ``value``, ``invalidate`` or ``flags`` is invalid for this conversion.
            ~dlm.NoQuorum: The node refused the conversion because it is not in the primary view.
            ~dlm.NotConnected: The daemon is unavailable.
            ~dlm.ForkedProcess: The handle belongs to the parent process.

        Example::

            import dlm

            locks = dlm.Client()
            with locks.lock("plan", "PR", timeout=10) as held:
                held.convert("EX", timeout=10)  # waits for the other readers
                held.convert("PR", value=b"version 42")  # writes the value block
                print(held.mode.name, held.value)
        """
        await convert(self, Deadline(timeout), Mode.of(mode), value, invalidate, flags)

    # -- looks

    @property
    def _is_doubted(self) -> bool:
        return self._record.doubt

    def _require_valid(self) -> None:
        record = self._record
        if record.loss_now() is not None or record.released or record.life is not GRANTED:
            super()._require_valid()

    def _told(self, reason: str | None) -> str | None:
        record = self._record
        if record.released:
            return reason
        if reason is not None:
            self._saw_invalid()
            record.told = True
        elif record.told or record.doubt or record.attention is _UNATTENDED:  # a slow thread may set each one late
            return self._saw_valid()
        return reason

    def _saw_invalid(self) -> None:
        record, session = self._record, self._session
        if record.released or not record.relied_on or session.foreign:  # a recipe expects its own lock back
            return
        record.doubt = True
        for key, use in dict(record.active_uses).items():
            if use == "acquire":
                record.own_active_uses().pop(key, None)
        if not record.lost:
            session.keeper.verdicts.saw_suspended(record)
            if (observer := session.connection.observer) is not None:
                observer.saw_suspended(record)

    def _saw_valid(self) -> str | None:
        """Record the look, and look again. Another thread's look, or ``lose_if_unattended``, may be newer."""
        record = self._record
        record.apply(Event.SAW_VALID)
        record.told, record.lapse, record.awaited_since = False, "", 0
        return (reason := record.loss_now()) and self._told(reason)

    def _raise_if_lost(self) -> None:
        record = self._record
        if record.lost is not None:
            self._told(record.lost)
            raise record.error_for(record.lost) from None
        if (kept := record.kept) is not None and kept.awaits_verdict() and not record.released:
            self._require_valid()

    # -- before the caller gets it

    async def _wait_for_lease(self, deadline: Deadline) -> None:
        """Wait until a new grant is valid: the reply may come before the lease is published."""

        def is_valid() -> bool:
            if (kept := self._record.kept) is not None and kept.awaits_verdict():
                self._end_at_suspension()  # no work depends on it yet, and the caller's patience must apply
            return not self._still_suspended()

        if not await self._session.wait(is_valid, deadline.patient().rest(), lambda: POLL_S):
            text = f"lock {name_text(self.name)!r} was granted, but the node has no lease"
            raise LockTimeout(text, name=self.name, timeout=deadline.timeout, reason="no_quorum")

    def _choose_keep(self, choice: bool | float | None) -> None:
        """Set the argument ``keep`` for this lock; ``None`` stands for that of the client."""
        self._record.keep = self._session.connection.keep if choice is None else choice

    async def _keep_now(self, deadline: Deadline, *others: LockHandle) -> None:
        """Wait until this new lock and the ``others`` are kept and valid, or cannot be kept."""
        parts = (self, *others)
        if await self._session.keeper.keep_now([part._record for part in parts], deadline):
            for part in parts:
                await part._wait_for_lease(deadline)

    def _limit_hold(self, seconds: float | None) -> None:
        """Give the lock a hold limit, before it is requested."""
        if seconds is not None:
            self._record.limit = HoldLimit(max(int(seconds * 1e6), 1))

    async def _start_hold_limit(self, records: Sequence[Record], requested_at: int, deadline: Deadline) -> None:
        """Let the locks of one request expire before the node frees them. The caller does not have them yet (H2).

        The node counts from its reply, which may have been unread for any time. Only the sending of a request is
        known to precede what the node does about it.
        """
        assert self._record.limit is not None
        session, limit = self._session, self._record.limit.us
        until, asked_at = requested_at + limit, session.clock_us()
        if asked_at - requested_at > SHORTFALL * limit:
            try:
                result = await session.outcome(
                    session.request("hold_left", {"h": self._serial}), self.name, deadline.patient()
                )
            except NotConnected:
                self._raise_if_lost()
                raise
            until = max(until, asked_at + result["left_us"])
        for record in records:
            record.hold_until = min(until, record.hold_until)

    def __repr__(self) -> str:
        record = self._record
        if record.released:
            state = "released"
        elif reason := record.lost or (record.life is GRANTED and record.check()):
            state = "suspended" if reason == SUSPENDED else f"lost: {reason}"
        else:
            state = "held" if record.life is GRANTED else "waiting"
        return f"<{type(self).__name__} {name_text(record.name)!r} {record.mode.name} fence={record.fence} {state}>"
