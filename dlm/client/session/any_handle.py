"""What everything that a program can hold has in common: a lock, a multi-lock, a permit, a term."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from types import NoneType
from typing import TYPE_CHECKING, NoReturn, Protocol

from dlm.client.session import refusals
from dlm.client.session.callbacks import OnBlocking, OnLost
from dlm.client.session.core import renewals
from dlm.client.session.core.lock_record import Record, Released, Unlock
from dlm.client.session.core.states import MAX_HOLD, SUSPENDED, ActiveUse, Attention, Event, Interest
from dlm.client.session.flows import Claim, Claims
from dlm.client.session.session import Session
from dlm.errors import LockLost, NotConnected
from dlm.types.locks import Mode
from dlm.types.names import name_text
from vsync.flows.deadline import TRY_PATIENCE_S, Timeout

if TYPE_CHECKING:
    from dlm.client.session.handle import LockHandle


POLL_S = 0.01  #: a lease that is valid again is written to the page, and no push need follow
OFFLINE_POLL_S = 0.25  #: without a session, only a RESUME can make a lock valid, and that wakes the waiter
POLLERS = 50  #: more waiters of a client poll less often each, or they would use all the CPU time


class Use(Claim, Protocol):
    """One of the acquisitions that share the handle of a reentrant lock."""

    def become_inner_block(self) -> bool:
        """Note that the block of ``with lock.acquire():`` begins. Return ``False`` for the outermost use."""

    def leave(self, error: BaseException | None) -> LockHandle | None:
        """End its block. Return the handle if no other use needs the lock."""


class AnyHandle(ABC):
    """It is held as long as all its parts are.

    The methods build lists, not generators: Python ignores an interrupt that strikes while it ends a generator.
    """

    _session: Session
    #: Set on the shared handle of a reentrant lock: returns the use that ``with lock.acquire():`` stands for.
    _last_acquire: Callable[[], Use | None] = NoneType
    #: Set for a reentrant lock. It gets ``invalidate``, and returns ``True`` if outer uses still need the lock.
    _release_inner: Callable[[bool], bool] | None = None

    @property
    @abstractmethod
    def _parts(self) -> Sequence[LockHandle]:
        """The locks that it consists of."""

    @property
    def _records(self) -> Sequence[Record]:
        return [part._record for part in self._parts]

    def _apply(self, event: Event) -> None:
        for record in self._records:
            record.apply(event)

    @abstractmethod
    def _release(self, wait: bool, invalidate: bool) -> Released:
        """End it and send the unlocks. Raises ``NotHeld`` the second time."""

    def _release_work(self, wait: bool, invalidate: bool) -> Released:
        """Release it for the program. Work that may have stopped counts as failed, even if the lock is valid."""
        is_unfinished = self._is_doubted and not self.released
        failure = self._interruption() if is_unfinished else None if self.released else self._loss_error(True)
        if failure is not None:
            self._discard_value()
        lost, unlocks = self._release(wait, invalidate)
        return lost or failure, unlocks  # even if the lease has just returned, because the value is discarded

    def _discard_value(self) -> None:
        for record in self._records:
            record.discard_value()

    @abstractmethod
    def _abandon(self) -> None:
        """Release it or withdraw its request, without an exception. Doing it twice is not an error."""

    def __getstate__(self) -> NoReturn:
        """A copy would not learn of the release, and would stay valid while another client holds the lock."""
        raise TypeError(
            f"cannot copy or pickle {self!r}, because only this object knows whether the lock is still held: "
            "pass its fencing token, or acquire the lock in the other process"
        )

    @property
    def released(self) -> bool:
        """True if every lock of this handle has been released."""
        return False not in [part.released for part in self._parts]

    @property
    def valid(self) -> bool:
        """True if every lock of this handle is guaranteed to be held at this moment."""
        if True in [part.released for part in self._parts] and not self._loss_now():
            return False
        return self._told(self._loss_now()) is None and False not in [each.is_held() for each in self._records]

    @property
    def suspended(self) -> bool:
        """True if the time of a lock of this handle has run out, but no lock of it is known to be lost.

        The handle may become valid again, with the same fencing token, or turn out to be lost.
        """
        reason = self._loss_now() or self._told(None)
        if reason is not None:
            self._saw_invalid()  # but no notice of a loss, because the result does not show one
        return reason == SUSPENDED

    @property
    def kept(self) -> bool:
        """True if every lock of this handle would currently survive a daemon restart or a lost connection."""
        return False not in [part.kept for part in self._parts]

    @property
    def remaining_hold(self) -> float | None:
        """The seconds until this handle expires because of its ``max_hold``, or ``None`` if it has no limit."""
        until = self._hold_until()
        return max(until - self._session.clock_us(), 0) / 1e6 if until else None

    def _hold_until(self) -> int:
        """Return when its hold limit expires, in µs of boot time; 0 if it has none."""
        return min([record.hold_until for record in self._records if record.hold_until], default=0)

    def check(self) -> None:
        """Raise an exception unless every lock of this handle is guaranteed to be held at this moment.

        The check sends no request to the daemon, and needs no ``await`` with asyncio. Outside a ``with`` block, a
        lock for which it has raised an exception does not outlast its session, so that a handle that the program
        forgets blocks nobody. To wait out a suspension there, call ``wait_valid`` instead.

        Raises:
            ~dlm.LockLost: A lock is lost.
            ~dlm.LockSuspended: The lease has expired, but the lock may become valid again. This is a subclass of
                :exc:`~dlm.LockLost`.
            ~dlm.NotHeld: A lock has been released.
            ~dlm.ForkedProcess: The handle belongs to the parent process.
        """
        self._require_valid()
        while self._told(None):
            self._require_valid()

    def renew(self) -> None:
        """Report progress: start the handle's ``max_hold`` again, and raise what ``check`` raises.

        Call it after each step of the work, from any thread. It does not wait, needs no ``await`` with asyncio, and
        sends at most 20 requests per limit. Once the node has confirmed it, the lock lasts for at least 90 % of its
        limit from this call. Until then the previous deadline applies, which ``remaining_hold`` shows.

        Raises:
            ~dlm.LockLost: The limit has already expired, or a lock is otherwise lost or suspended.
            ~dlm.NotHeld: A lock has been released.
            ~dlm.InvalidRequest: The handle has no ``max_hold``.
            ~dlm.ForkedProcess: The handle belongs to the parent process.
        """
        self.check()
        if True in [renewals.renew(part._record) for part in self._parts]:
            self._push_out()

    def _require_valid(self) -> None:
        """Raise what ``check`` raises. The program does not learn of a success, so that is no look."""
        self._session.check_process()
        if (lost := self._loss_error()) is not None:
            for record in self._records:
                # Without a block, the program may never release the lock.
                is_in_block = record.holder is not None or "block" in dict(record.active_uses).values()
                if not (is_in_block or record.released):
                    record.apply(Event.CHECK_RAISED)
            lost = self._loss_error() or lost
            self._told(lost.reason)
            try:
                raise lost
            finally:
                del lost  # a cycle through the traceback would keep a handle alive that the program drops
        for part in self._parts:
            part._record.require_unreleased()

    def _still_suspended(self) -> bool:
        """Return ``suspended``, but raise what ``check`` raises if a lock is lost or released."""
        self._session.check_process()
        if (reason := self._loss_now() or self._told(None)) not in (None, SUSPENDED):
            self.check()
        for part in self._parts:
            part._record.require_unreleased()
        return reason == SUSPENDED

    async def _wait_valid(self, timeout: Timeout = None) -> bool:
        """Wait until a suspended handle is valid again. It keeps its fencing tokens, and no rival has held it.

        Call this to continue the work after any thread or task has seen the handle invalid. Otherwise the release
        raises :exc:`~dlm.LockLost`, even if the lock has returned.

        After a fault, the library tries for ten minutes to get a lock back. A wait of more than five seconds is
        logged with its cause. See :doc:`/docs/locks`.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            ``True`` as soon as the handle is valid, or ``False`` if the timeout expired. **Do not continue the work
            after** ``False``.

        Raises:
            ~dlm.LockLost: A lock is permanently lost.
            ~dlm.NotHeld: A lock has been released.
        """
        waiter, records = object(), self._records
        joined: list[dict[object, ActiveUse]] = []

        def is_over() -> bool:
            if not self._still_suspended():
                self._clear_doubt()
                for record in records:
                    record.awaited_since = 0
                if self._told(self._loss_now()) is None:  # again, because that doubt may have been newer
                    return True
            if not joined:
                joined.extend([record.own_active_uses() for record in records])
                for waiters in joined:
                    waiters[waiter] = "call"
            self._session.keeper.verdicts.log_if_long(records[0], self._loss_error)
            return False

        is_valid = False
        self._apply(Event.SHOWED_INTEREST)
        try:
            is_valid = await self._poll_until(is_over, timeout)
        finally:
            for waiters in joined:
                waiters.pop(waiter, None)
            if joined and not is_valid:  # after a timeout or a cancellation, the program may give up
                self._told(self._loss_now() or SUSPENDED)
        return is_valid

    def _loss_now(self) -> str | None:
        """Return why it is not valid at this moment, although it was not released; else ``None``.

        A loss takes precedence over a suspension. Unlike the program's looks, this call is not recorded.
        """
        reasons = list(filter(None, [part._loss_now() for part in self._parts]))
        return min(reasons, key=SUSPENDED.__eq__) if reasons else None

    def _loss_error(self, is_final: bool = False) -> LockLost | None:
        """Return the exception for that loss. With ``is_final``, a suspended lock can no longer return."""
        errors = list(filter(None, [part._loss_error(is_final) for part in self._parts]))
        return min(errors, key=lambda error: error.reason == SUSPENDED) if errors else None

    def _lease_rest_s(self, at_most: float | None = None) -> float:
        """Return the seconds until its lease runs out, or its keep time or hold limit; at least a millisecond."""
        for record in self._records:
            if (kept := record.kept) is not None:
                kept.check()  # a keeper that rests has not counted the latest leases
        until = min([record.kept_until() or record.session.lease()[1] for record in self._records])
        rest = (min(until, self._hold_until() or until) - self._session.clock_us()) / 1e6
        return max(rest if at_most is None else min(rest, at_most), 0.001)

    def _take_blocking(self) -> Mode | None:
        """Return a mode that another client waits for because of it, once. Only single locks report that."""
        return None

    def _told(self, reason: str | None) -> str | None:
        """Record a look of the program, which finds the reason of a loss, or none. Return what it must be told.

        Every part learns the result for the whole, because the program stops or continues its work on all of them.
        """
        results = list(filter(None, [part._told(reason) for part in self._parts]))
        return self._told(results[0]) if results and reason is None else reason

    def _saw_invalid(self) -> None:
        """Record that the program has seen it invalid, without counting that as notice of a loss."""
        for part in self._parts:
            part._saw_invalid()

    def _was_notified(self) -> None:
        """``on_lost`` has returned. That is notice of a loss, unless the program has seen the lock return."""
        if self._loss_now() or Attention.UNATTENDED in [record.attention for record in self._records]:
            for record in self._records:
                record.told = True

    @property
    def _is_doubted(self) -> bool:
        """True if the program has seen it invalid, and so may have left its work unfinished."""
        return True in [record.doubt for record in self._records]

    def _clear_doubt(self) -> None:
        """Note that the work continues."""
        for record in self._records:
            record.doubt = False

    def _interruption(self) -> LockLost:
        """Return the exception for work that ends while its handle is invalid or doubted."""
        part = ([part for part in self._parts if part._is_doubted] or self._parts)[0]
        name, what = part._record.subject()
        text = (
            f"the program has seen {what} (fence {part.fence}) suspended, so the work "
            "counts as unfinished; call wait_valid() to continue after a suspension, and use repr() in logs"
        )
        return self._loss_error() or LockLost(text, name=name, fence=part.fence, reason=SUSPENDED)

    def _require_finished(self) -> None:
        """An inner use of a reentrant lock has ended. Raise what a release would raise, but keep the lock."""
        if reason := self._loss_now():
            self._told(reason)
        if (reason or self._is_doubted) and not self._session.foreign:
            raise self._interruption()

    def _begin_block(self, claims: Claims | None = None) -> None:
        """Note that the caller enters a ``with`` block for it. Raises ``NotHeld`` after its release."""
        for record in self._records:
            record.require_unreleased()
            if (use := self._last_acquire()) is not None and use.become_inner_block():
                return  # its end does not release the lock
            record.holder, record.relied_on = self._session.identity(None, claims, (record,)), True
            record.session.root.indexes = []
            if record.interest is Interest.WRITTEN_OFF:
                record.apply(Event.SHOWED_INTEREST)

    async def _exit_with_client(self, error: BaseException | None) -> None:
        """End it with the ``with client`` block that owns it. A handle that has no block of its own is lost."""
        for record in self._records:
            record.mark_lost(record.taken_back or "session_closed")
        self._abandon()

    def _leave_nested(self, error: BaseException | None) -> bool:
        """End the block of ``with lock.acquire():``. Return ``True`` if outer uses still need the lock."""
        return (use := self._last_acquire()) is not None and use.leave(error) is None

    def _watch(self, on_lost: OnLost | None, on_blocking: OnBlocking | None = None) -> None:
        """Have the program's callbacks called. After ``on_lost``, it may never release the lock."""
        if on_lost is not None:
            self._end_at_suspension()
        self._session.watch.add(self, on_lost, on_blocking)

    def _end_at_suspension(self) -> None:
        """Let a suspension between two sessions be a loss, because the program will not continue its work."""
        self._apply(Event.STOPS_AT_SUSPENSION)

    def _is_undecided(self) -> bool:
        """True if it is suspended, and no lock of it would be lost merely because its time has run out."""
        reasons = [(record, record.loss_now()) for record in self._records]
        are_open = [reason == SUSPENDED and record.may_resume_late() for record, reason in reasons if reason]
        return bool(are_open) and False not in are_open

    async def _wait_for_verdict(self, timeout: float | None) -> None:
        """Wait until it is valid or lost."""
        await self._poll_until(lambda: not self._is_undecided(), timeout)

    async def _poll_until(self, ready: Callable[[], bool], timeout: Timeout) -> bool:
        pollers, poller = self._session.connection.pollers, object()
        try:
            pollers.add(poller)
            return await self._session.wait(ready, timeout, self._poll_s, self._records)
        finally:
            pollers.discard(poller)

    def _poll_s(self) -> float:
        connection = self._session.connection
        least = OFFLINE_POLL_S if (connection.session or self._session).closed else POLL_S
        return max(least, POLL_S * len(connection.pollers) / POLLERS)

    def _needs_verdict(self) -> bool:
        """True if the work of a block is done, and only the verdict can show whether it was exclusive."""
        return bool(self._session.keeper.locks) and not self._is_doubted and self._is_undecided()

    async def _wait_at_end_of_block(self, is_inner: bool = False) -> None:
        try:
            await self._wait_for_verdict(self._session.root.keep_us / 1e6)
        except BaseException:
            if not is_inner:
                self._discard_value()
                self._abandon()
            raise

    async def _wait_lost(self, timeout: Timeout) -> bool:
        """Wait until a lock of this handle is lost or suspended.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            ``True`` if a lock is lost or suspended, or ``False`` if the handle was released or the timeout expired.
        """
        reason: str | None = None

        def over() -> bool:
            nonlocal reason
            return (reason := self._loss_now()) is not None or self.released

        await self._session.wait(over, timeout, self._lease_rest_s, self._records)
        return self._told(reason) is not None

    def _push_out(self) -> None:
        """A remote request may be queued for a thread, which cannot run after ``os._exit``, or without the GIL."""
        for channel in {part._session.channel for part in self._parts}:  # kept locks move one by one
            channel.push_out()

    def _writes_large_value(self) -> bool:
        """True if the node may refuse the value of its release."""
        return True in [record.value_dirty and record.may_be_refused(record.value) for record in self._records]

    def _write_limit_s(self) -> float:
        """Return how long to wait for a write of the value block. Without a quorum it would never be confirmed."""
        return self._lease_rest_s() + self._session.root.keep_us / 1e6 + TRY_PATIENCE_S

    async def _release_large_value(self) -> None:
        """End a block. It waits for the node's reply, because nothing else would tell the program of a refusal."""
        limit = self._write_limit_s()
        lost, unlocks = self._release_work(True, False)
        self._push_out()
        await self._released_by(lost, () if lost else unlocks, limit)

    async def _released_by(
        self, lost: LockLost | None, unlocks: Sequence[Unlock], timeout: float | None = None
    ) -> None:
        """Wait for the replies. Whatever they are, this session does not hold the locks any more."""
        if timeout is None and lost is not None and lost.reason == MAX_HOLD:
            # The release of an expired lock invalidates the value block (H3), and that would wait for a quorum.
            timeout = self._session.channel.welcome.get("lease_us", 0) / 1e6
        for reply, writes in unlocks:
            came = await self._session.driver.wait(reply.done, timeout, reply)
            if writes and (not came or reply.error is not None) and lost is None:
                if came and (refusal := refusals.refused_value(reply.error, self._parts[0].name)):
                    raise refusal
                name = name_text(self._parts[0].name)
                text = f"lock {name!r} is released, but it is not known whether its value block was written"
                raise NotConnected(text) from reply.error
        if lost is not None:
            raise lost


class LossBase:
    """Is set when a handle is lost, and has the ``reason``.

    It is also set while the lease has run out (reason ``lease``). That can pass: then the lock is valid again.
    """

    def __init__(self, held: AnyHandle) -> None:
        self._held = held

    @property
    def reason(self) -> str | None:
        """Why the lock is lost or suspended, or ``None`` if it is neither.

        See :exc:`~dlm.LockLost` for the values.
        """
        return self._reason_for(self._held._told(self._held._loss_now()))

    def _reason_for(self, loss: str | None) -> str | None:
        return loss

    def is_set(self) -> bool:
        """Return whether the event is set, which is the case whenever ``reason`` is not ``None``."""
        return self.reason is not None

    __bool__ = is_set

    async def _wait(self, timeout: Timeout = None) -> bool:
        """Wait until the lock is lost or suspended.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Returns:
            ``True`` if the event is set, or ``False`` if the lock was released or the timeout expired.
        """
        return await self._held._wait_lost(timeout) or self.is_set()

    def __repr__(self) -> str:
        reason = self._reason_for(self._held._loss_now())  # not a look: debuggers and log lines call this
        return f"<{type(self).__name__} {'suspended' if reason == SUSPENDED else reason or 'not lost'}>"


def add_loss(error: BaseException | None, lost: BaseException) -> None:
    """Add a loss as a note to the exception of a ``with`` block. If there is none raise the loss."""
    if error is None:
        raise lost
    if not isinstance(error, LockLost):
        error.add_note(f"meanwhile: {lost}")
