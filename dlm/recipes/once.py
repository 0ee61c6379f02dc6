"""A job that runs once per period in the whole cluster (docs/run.md).

The job holds its name in EX. The value block records the last successful run, and a pin keeps it on the nodes'
disks. The release writes the record, so the next holder sees either the old record or the new one. That is
why a value block that a crashed holder has left invalid can still be trusted.

A caller first reads the record without the lock, because most calls find the job done.

An at-most-once job writes the record before it starts, marked as unfinished, and again when it has succeeded.

Periods of whole days follow the caller's time zone, or else that of the record, so that all hosts agree on the day.
"""

from __future__ import annotations

import inspect
import logging
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, timedelta, tzinfo
from typing import Any, TypeVar

from dlm.client.session import inspection, refusals
from dlm.client.session.flows import Claims
from dlm.client.session.handle import H, LockHandle
from dlm.client.session.held import Held
from dlm.client.session.lock_client import LockClient
from dlm.client.session.session import Session
from dlm.client.session.time_options import Keep, checked_keep, checked_max_hold
from dlm.errors import DLMError, InvalidRequest, LockTimeout, PermissionDenied
from dlm.protocol.arguments import SMALL_VALUE
from dlm.recipes import pins, zones
from dlm.recipes.deferred_bodies import body_in, discard, exhaust, is_deferred, result_of, wrapped_code
from dlm.recipes.eager import intercepted
from dlm.recipes.pins import write_and_release
from dlm.types.locks import Flag, Mode
from dlm.types.names import name_bytes, name_text
from dlm.types.periods import Periods, decode_record, encode_record, is_unfinished, time_text, zone_in
from dlm.types.recipe_names import JOB
from vsync.flows.deadline import GRACE_S, TRY_PATIENCE_S, Deadline, Timeout
from vsync.helpers.text import one_line

F = TypeVar("F", bound=Callable[..., Any])

#: The environment variable in which an in-memory test cluster says by how many seconds it has advanced the time.
CLOCK_SHIFT = "DLM_TEST_CLOCK_SHIFT"

LOOK_S = 0.05  #: for which even a try waits for the record. Other calls spend a tenth of their time on that

_log = logging.getLogger("dlm")


def _wall_clock() -> float:
    return time.time() + float(os.environ.get(CLOCK_SHIFT) or 0)


def periods_of(period: float | timedelta, offset: float | timedelta, tz: str | tzinfo | None) -> Periods:
    """Convert a program's arguments. Raises ``TypeError`` or ``ValueError``."""
    return Periods.of(period, offset, None if tz is None else zones.named(tz))


class Attempt:
    """One host's attempt to run the job. It belongs to the period in which it is created, however long it waits."""

    def __init__(
        self, periods: Periods, clock: Callable[[], float] | None = None, at_most_once: bool = False
    ) -> None:
        self._requested = periods
        self._periods = periods  #: in the zone that applies to the record that was read last
        self._clock = clock or _wall_clock
        self._at_most_once = at_most_once
        self._started = self._now()
        self._previous_record = b""
        self._zone_name = "UTC"  #: for the record of this run
        self.record = b""  #: the one in which ``finds_done`` has found the success
        self.warning = ""  #: set if the job is skipped although this period's run has not succeeded

    def _now(self) -> int:
        return round(self._clock() * 1e6)

    async def finds_done(self, client: LockClient[Any], name: bytes, deadline: Deadline) -> bool:
        """True if the current record shows a success in this period. This takes no lock.

        Any other case is left to the lock, which waits in the right way, and gives the right error.
        """

        async def step(session: Session) -> bool:
            if session.has_former_daemon or not session.window.has_room():
                return False
            session.window.room -= 1
            patience_s = GRACE_S if deadline.timeout is None else min(max(deadline.timeout / 10, LOOK_S), GRACE_S)
            limit = Deadline(patience_s)
            reply = session.request("read", {"space": session.space, "name": name, "fact": True}, None, patience_s)
            await session.driver.wait(reply.done, limit.rest(), reply)
            found = reply.result
            return bool(found and found["pinned"]) and self._shows_success(name, found["value"])

        return await client._attempt(step, None, deadline, name, waits=True)

    def _shows_success(self, name: bytes, record: bytes) -> bool:
        with suppress(InvalidRequest):
            if not is_unfinished(record) and not self._is_due(name, record):
                self.record = record
                return True
        return False

    async def begin(self, held: LockHandle, deadline: Deadline) -> bool:
        """Return whether the job is due. If so, make sure first that its success can be recorded."""
        if not self._is_due(held.name, held.value):
            await pins.set_pin(held, True, deadline, only_asks=True)  # the record may be another user's, or old
            self._warn_if_unfinished(held)
            return False
        # A shorter period keeps the recorded zone, or one extra run would move a daily job to UTC.
        self._zone_name = str(self._periods.zone or zone_in(held.value))
        needed = len(encode_record(self._started, self._zone_name, self._at_most_once))
        if held._session.value_limit < needed:
            text = f"this periodic job needs a lockspace with a value_limit of at least {needed} bytes"
            raise InvalidRequest(text, rule="E7")
        await pins.set_pin(held, True, deadline)
        held._period = self._periods.start_of(self._started)
        if self._at_most_once:
            await self._record_start(held, deadline)
        return True

    async def _record_start(self, held: LockHandle, deadline: Deadline) -> None:
        """The reply to the conversion comes only when the record is stored, so no crash can undo it.

        If a restart loses that reply, the conversion is sent again, because the lock's mode cannot show its
        outcome.
        """
        self._previous_record = held.value
        try:
            seconds = deadline.patient().within(held._write_limit_s())
            await held._convert(Mode.EX, seconds, value=self._record(held, unfinished=True))
            await held._wait_for_lease(Deadline(TRY_PATIENCE_S))
        except LockTimeout as late:
            self.did_not_start(held)  # or a slow disk would cost the job its period
            late.holders = ()  # only this lock
            await held._session.blame_disks(late)
            raise

    def succeeded(self, held: LockHandle) -> None:
        """Let the release of the lock record this run."""
        held.value = self._record(held)

    def did_not_start(self, held: LockHandle) -> bool:
        """Let the release undo the record of an at-most-once job. Return whether there is one to undo."""
        if self._at_most_once:
            held.value = self._previous_record
        return self._at_most_once

    async def may_skip(self, client: LockClient[Any], late: LockTimeout) -> bool:
        """After a timeout, return whether this period has a recorded run, or a run that is in progress.

        A timeout alone proves neither: the holder may be dead, or may hang since an earlier period, and even a free
        lock times out while the ring stalls. If the holder is the problem, that is added to the text of ``late``.
        """
        if late.reason != "held":
            return False
        claims, trouble = Claims(), await client._latest_session.disk_trouble()
        has_holder = late._was_taken or late.holders  # if not, it has just released the lock, or the ring stalls
        try:
            if await self._inspect(client, claims, late, TRY_PATIENCE_S if has_holder and not trouble else GRACE_S):
                return True
        except DLMError as error:
            if isinstance(error, PermissionDenied) or getattr(error, "code", "") in ("outdated", "no_state_dir"):
                raise
        finally:
            claims._abandon()
        if trouble := await client._latest_session.disk_trouble():  # the holder probably waits for them
            late.args = (f"{late}; {trouble}",)
        return False  # the caller reports the timeout

    async def _inspect(self, client: LockClient[Any], claims: Claims, late: LockTimeout, seconds: float) -> bool:
        """Look with an NL lock. It reads the record, and its time of request shows the node's clock."""
        claims.in_block, claims.kind = True, ""
        probe = await client._acquire(
            claims,
            late.name,
            Mode.NL,
            seconds,
            no_quorum="fail",
            flags=Flag.EXPEDITE,
            cache=False,
            keep=False,
        )
        if not await self._is_done_or_running(client, probe, late):
            return False
        if not await _gets_pinned(client, late.name):
            late.args = (f"{late}. No run of the job has begun under that lock",)
            return False
        await pins.set_pin(probe, True, Deadline(seconds), only_asks=True)  # as in ``begin``
        return True

    async def _is_done_or_running(self, client: LockClient[Any], probe: LockHandle, late: LockTimeout) -> bool:
        now, is_due = self._now(), self._is_due(probe.name, probe.value)
        if not is_due and not is_unfinished(probe.value):
            return True
        info = await inspection.show(client, late.name, fresh=True)
        holders = (*(info.holders or ()), *(info.converting or ())) if info else ()
        runner = next((each for each in holders if each.mode is Mode.EX), None)
        own = next((each for each in holders if each.mode is Mode.NL and each.fence == probe.fence), None)
        if runner is None or own is None:
            return await self._has_just_finished(probe)
        age = own.since_us - runner.since_us
        if runner.parked or runner.orphan:
            problem = "The job's previous run has lost its connection and may be dead, but its lock has not expired"
        elif self._periods.is_overdue(now - age, self._started, now):
            problem = f"A run that began {age / 1e6:.0f} s ago has outlasted its period, and may hang"
        else:
            return True
        late.args = (f"{late}. {problem}",)
        return False

    async def _has_just_finished(self, probe: LockHandle) -> bool:
        """The holder has gone since the timeout. Read the record again, because its release may have written it."""
        await probe._convert(Mode.NL, TRY_PATIENCE_S)
        if self._is_due(probe.name, probe.value):
            return False
        self._warn_if_unfinished(probe)
        return True

    def _record(self, held: LockHandle, unfinished: bool = False) -> bytes:
        node = held._session.channel.welcome.get("node", {}).get("name", "?")
        record = encode_record(self._started, self._zone_name, unfinished) + f" at node {node}".encode()
        return record[: min(held._session.value_limit, SMALL_VALUE)]  # a node accepts that even if short of memory

    def _warn_if_unfinished(self, held: LockHandle) -> None:
        if is_unfinished(held.value):
            self.warning = (
                f"job {name_text(held.name)!r} {one_line(name_text(held.value))}. That run has failed or was "
                "killed, and is not repeated because the job runs at most once. To run it again, use dlm reset-once"
            )

    def _is_due(self, name: bytes, record: bytes) -> bool:
        job, now = f"job {name_text(name)!r}", self._now()
        try:
            last_run = decode_record(record)
        except ValueError:
            raise InvalidRequest(
                f"{job}: another program has written the value block. Use another name; "
                "if the job's own record was overwritten, remove it with dlm reset-once",
                code="mismatch",
            ) from None
        if last_run is not None and self._periods.is_implausible(last_run, now):
            raise InvalidRequest(
                f"{job} last {one_line(name_text(record))}, but this host's clock shows {time_text(now)}. "
                "Correct the wrong clock; if the record is wrong, remove it with dlm reset-once",
                code="clock",
            )
        if not self._requested.are_days:
            return self._periods.is_due(last_run, self._started)
        if last_run is None:
            # An offset without a zone counts from midnight UTC, because its author has chosen it for that.
            zone = self._requested.zone or (UTC if self._requested.offset else zones.of_host())
            self._periods = self._requested._replace(zone=zone)
            return True
        recorded = self._requested._replace(zone=_recorded_zone(job, record))
        self._periods = self._requested if self._requested.zone else recorded
        if not self._periods.is_due(last_run, self._started):
            return False
        # After a change of the zone, the last run may have had this date although it began on an earlier one.
        if recorded.number_of(last_run) >= self._periods.number_of(self._started):
            self.warning = (
                f"{job} is skipped, because it has already run for {recorded.start_of(last_run).date()} in its "
                f"previous time zone, {recorded.zone}. To run it again, use dlm reset-once"
            )
            return False
        return True


def _recorded_zone(job: str, record: bytes) -> tzinfo:
    try:
        return zones.named(zone_in(record))
    except ValueError:
        raise InvalidRequest(
            f"{job} last {one_line(name_text(record))}, but this host does not know that time zone. "
            "Upgrade its package tzdata; if the record is wrong, remove it with dlm reset-once",
            code="time_zone",
        ) from None


async def _gets_pinned(client: LockClient[Any], name: bytes) -> bool:
    """True if the name has a pin. A job's first run sets it just after its grant, and only then has an owner."""
    limit, pause = Deadline(GRACE_S), pins.pauses()
    while not await pins.is_pinned(client, name):
        if limit.over:
            return False
        await pins.sleep(client._latest_session, next(pause))
    return True


def _call_with_job(method: Callable[..., Any], client: object, /, *args: Any, **kwargs: Any) -> Any:
    if len(args) <= len(("name", "period")) and "job" not in kwargs:
        raise TypeError(
            "once_per() needs a job, and is neither a decorator nor a context manager: "
            "call locks.once_per(name, period, job), where job is a function that takes the lock's handle"
        )
    return method(client, *args, **kwargs)


def requiring_job(method: F) -> F:
    """Return the method ``once_per`` of a client, which names the right form if it is used as a decorator."""
    method.__name__ = "once_per"  # pickle finds a bound method by this name
    return intercepted(method, _call_with_job)


async def once_per(
    self: LockClient[H],
    claims: Claims,
    name: str | bytes,
    period: float | timedelta,
    job: Callable[[H], Awaitable[object]],
    *,
    offset: float | timedelta = 0,
    tz: str | tzinfo | None = None,
    timeout: Timeout = None,
    keep: Keep = None,
    clock: Callable[[], float] | None = None,
    at_most_once: bool = False,
    max_hold: Timeout = None,
) -> bool:
    """Await ``job(held)`` under the lock ``name``, unless the job has already succeeded in the current period.

    See :meth:`dlm.Client.once_per` for the arguments, the result and the exceptions. A cancelled job counts as
    failed.
    """
    attempt = Attempt(periods_of(period, offset, tz), clock, at_most_once)
    return await _offer(self, claims, attempt, name, job, period, timeout, keep, max_hold, awaits=True)


async def _offer(
    client: LockClient[H],
    claims: Claims,
    attempt: Attempt,
    name: str | bytes,
    job: Callable[[H], object],
    period: float | timedelta,
    timeout: Timeout,
    keep: Keep,
    max_hold: Timeout,
    *,
    awaits: bool,
) -> bool:
    """Run the job if it is due, and return whether it ran."""
    if not callable(job):
        raise TypeError(f"job must be a function that takes the lock's handle, not {job!r}")
    claims.in_block, claims.kind = True, "job"
    key, deadline = name_bytes(name), Deadline(period if timeout is None else timeout)
    refusals.check_length(key)
    checked_keep(keep), checked_max_hold(max_hold)  # also if no lock will be needed
    held: H | None = None
    try:
        if not await client._timed(claims.kind, key, attempt.finds_done(client, key, deadline)):
            request = client._request_lock(
                claims, key, Mode.EX, deadline, cache=False, keep=keep, max_hold=max_hold
            )
            held = await pins.naming_disks(client, request)
    except LockTimeout as late:
        if not await attempt.may_skip(client, late):
            raise
    if held is not None:
        if await attempt.begin(held, deadline):
            await _run(attempt, held, job, timeout, awaits)
            return True
        held._abandon()
    if attempt.warning:
        _log.warning("%s", attempt.warning)
    return False


async def _run(attempt: Attempt, held: H, job: Callable[[H], object], timeout: Timeout, awaits: bool) -> None:
    """Run the job, record it and release the lock. Nobody uses the job's result, so it must leave no work there."""
    try:
        result = job(held)
        if awaits and inspect.isawaitable(result):  # a plain function has already done its work
            result = await result
        result = await result_of(result, awaits)
        await _refuse_body(attempt, held, job, result, awaits)
        if is_deferred(result, job):
            await exhaust(result, awaits)
    finally:
        held._record.value_dirty = False  # a value that the job has set must not replace the record
    if held._is_doubted:  # a job that stops because of what it has seen returns like one that has finished
        raise held._release(False, False)[0] or held._interruption()
    attempt.succeeded(held)
    await write_and_release(held, timeout)


async def _refuse_body(attempt: Attempt, held: H, job: Callable[[H], object], result: object, awaits: bool) -> None:
    """Raise ``TypeError`` if the job has only created a coroutine, a generator or a context manager."""
    if (body := body_in(result)) is None:
        return
    is_own = body.code in wrapped_code(job)
    if is_own or not (body.has_started or body.is_standard):
        discard(result)
        # A job that returns the body of another function has run itself, so an at-most-once record must stay.
        if is_own and not body.has_started and attempt.did_not_start(held):
            await write_and_release(held)
        await_it = "await it in the job" if awaits else "a coroutine function needs AsyncClient.once_per"
        drive_it = "a generator or context manager needs a job that iterates over it or enters it"
        remedy = await_it if body.is_coroutine else drive_it
        raise TypeError(f"the job has returned without running {body.code.co_qualname}: {remedy}")


async def once_per_in_thread(
    self: Any,
    claims: Claims,
    name: str | bytes,
    period: float | timedelta,
    job: Callable[[Held], object],
    *,
    offset: float | timedelta = 0,
    tz: str | tzinfo | None = None,
    timeout: Timeout = None,
    keep: Keep = None,
    clock: Callable[[], float] | None = None,
    at_most_once: bool = False,
    max_hold: Timeout = None,
) -> bool:
    """Run a job under an exclusive lock, unless the job has already succeeded in the current period.

    If another client is running the job, the call waits, and takes over if that run fails. An exception from the
    job propagates, and the job remains due. The call also raises the exceptions of :meth:`dlm.Client.acquire`,
    except for a :exc:`~dlm.LockTimeout` that is caused by this period's run. This method is not a decorator.

    Args:
        name: The name of the job and of its lock.
        period: The length of a period, in seconds or as a ``timedelta``.
        job: Called as ``job(held)`` with the handle of the lock, whose :attr:`~dlm.Held.period` says for which
            period it runs. If it returns a future, the call waits for it. If it returns a lazy iterator such as
            ``map``, but no cursor or file, the call exhausts it. A failure of either is a failure of the job.
        offset: Periods are counted from 1970-01-01 00:00 plus this offset, in seconds or as a ``timedelta``.
        tz: The time zone for a period of whole days, as a name such as ``"Europe/Berlin"`` or a ``ZoneInfo``. The
            job's record stores it. The default is the recorded zone, or UTC if the record has none. A job without
            a record gets the zone of this host, or UTC if it has an ``offset``. All other periods are in UTC.
        timeout: How many seconds to wait for the lock and the disks. ``None`` waits for one period. A number also
            limits the wait for the record of the run, but in an outage not to less than the keep time.
        keep: See :meth:`dlm.Client.acquire`.
        clock: A function to use in place of ``time.time``.
        at_most_once: Record the run before the job starts, so that nobody repeats it in this period if it fails.
            Later calls in that period then log a warning and return ``False``.
        max_hold: How many seconds the job may hold the lock without calling ``held.renew()``. A longer run is not
            interrupted, but counts as failed: another caller may take over, and this call raises
            :exc:`~dlm.LockLost` when the job returns.

    Returns:
        ``True`` if this call ran the job. ``False`` if the job had already run in this period, or if this period's
        run is in progress elsewhere.

    Raises:
        LockTimeout: The lock was not granted, and this period's run is not known to be in progress. For example,
            the holder has lost its connection, or its run has outlasted its period. With the reason
            ``disks``, most nodes cannot store a record, so the job was not started.
        LockLost: The lock was lost, so the run may not have been recorded. Or the program has seen the lock
            invalid and ``wait_valid`` has not succeeded since, so the run counts as failed.
        NotConnected: The daemon or most disks are unavailable. If the job has run, that may not be recorded.
        PermissionDenied: The job belongs to another user.
        InvalidRequest: The last recorded run is in the future (code ``clock``), the value block contains other data
            (code ``mismatch``), the record may be old (``outdated``), most nodes have no state directory
            (``no_state_dir``), this host does not know the recorded zone or the name of its own (``time_zone``), or
            the lockspace's ``value_limit`` is too small for the record.
        ValueError: ``period`` or ``offset`` is out of range, or ``tz`` is unknown or given for a period that is not
            whole days.
        TypeError: ``job`` is not callable, or has returned a coroutine, generator or context manager instead of
            running it. The job remains due, unless it may have begun and runs ``at_most_once``.
    """
    attempt = Attempt(periods_of(period, offset, tz), clock, at_most_once)
    return await _offer(self, claims, attempt, name, job, period, timeout, keep, max_hold, awaits=False)


async def reset_once(self: Any, claims: Claims, name: str | bytes, timeout: Timeout = None) -> bool:
    """Remove the record of a periodic job's last run, so that the next attempt runs the job.

    Only the job's owner and operators may do that. A name that no periodic job has used is left unchanged. After a
    timeout or a lost connection, the record may have been removed, so repeat the call. The call can raise the
    exceptions of :meth:`dlm.Client.acquire`.

    Args:
        name: The name of the job.
        timeout: How many seconds to wait if the job is running. ``None`` waits forever.

    Returns:
        Whether there was a record.
    """
    return await pins.delete(self, claims, name_bytes(name), timeout, JOB, decode_record)
