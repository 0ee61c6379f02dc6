"""A job that runs once per period in the whole cluster (docs/frameworks/cron.md).

The job holds its name in EX. The value block records the last successful run, and a pin keeps it while no client
is connected. The release writes the record, so the next holder sees either the old record or the new one. That is
why a value block that a crashed holder has left invalid can still be trusted.
"""

from __future__ import annotations

import inspect
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

from dlm.errors import InvalidRequest, LockTimeout, NotConnected, NotHeld, NotSupported
from dlm.session import inspection, replies
from dlm.session.deadline import TRY_PATIENCE_S, Deadline, Timeout
from dlm.session.flows import Claims
from dlm.session.handle import H, LockHandle
from dlm.session.held import Held
from dlm.session.keeping.kept import Keep
from dlm.session.lock_client import LockClient
from dlm.types.locks import Mode
from dlm.types.names import name_text
from dlm.types.periods import RECORD_SIZE, Periods, decode_record, encode_record, time_text

__all__ = ["Attempt", "once_per", "once_per_in_thread", "reset_once", "runs_elsewhere", "write_and_release"]

PIN_PAUSE_S = 0.01  #: between requests for a pin


class Attempt:
    """One host's attempt to run the job. It belongs to the period in which it is created, however long it waits."""

    def __init__(self, periods: Periods, clock: Callable[[], float] | None = None) -> None:
        self._periods = periods
        self._clock = clock or time.time
        self._started = self._now()

    def _now(self) -> int:
        return round(self._clock() * 1e6)

    async def begin(self, held: LockHandle) -> bool:
        """Return whether the job is due. If so, make sure first that its success can be recorded."""
        if not self._periods.is_due(self._last_run(held), self._started):
            return False
        if held._session.value_limit < RECORD_SIZE:
            text = f"a periodic job needs a lockspace with a value_limit of at least {RECORD_SIZE} bytes"
            raise InvalidRequest(text, rule="E7")
        await _set_pin(held, True)
        return True

    def succeeded(self, held: LockHandle) -> None:
        """Let the release of the lock record this run."""
        node = held._session.channel.welcome.get("node", {}).get("name", "?")
        held.value = encode_record(self._started, f"at node {node}")[: held._session.value_limit]

    def _last_run(self, held: LockHandle) -> int | None:
        job, now = f"job {name_text(held.name)!r}", self._now()
        try:
            last_run = decode_record(held.value)
        except ValueError:
            raise InvalidRequest(
                f"{job}: another program has written the value block. Use another name; "
                "if the job's own record was overwritten, remove it with dlm reset-once",
                code="mismatch",
            ) from None
        if last_run is not None and self._periods.is_implausible(last_run, now):
            raise InvalidRequest(
                f"{job} last {name_text(held.value)}, but this host's clock shows {time_text(now)}. "
                "Correct the wrong clock; if the record is wrong, remove it with dlm reset-once",
                code="clock",
            )
        return last_run


def runs_elsewhere(late: LockTimeout) -> bool:
    """True if the node has reported another holder. A free lock also times out, while a failure is undetected."""
    return late.reason == "held" and (late._was_taken or bool(late.holders))


async def _set_pin(held: LockHandle, on: bool) -> None:
    """Repeat the request until it has taken effect, or until the lock is lost. A kept lock may move meanwhile."""
    is_done = False
    while True:
        await held._wait_for_lease(Deadline(TRY_PATIENCE_S))
        if is_done:
            return
        session = held._session
        try:
            with suppress(NotConnected, NotHeld):
                reply = session.request("pin", {"h": held.serial, "on": on})
                if await session.driver.wait(reply.done, TRY_PATIENCE_S, reply):
                    is_done = replies.result(reply, held.name)["pinned"] == on
        except NotSupported:
            text = "a node of this cluster is too old to record periodic jobs: upgrade all nodes first"
            raise NotSupported(text, code="not_supported") from None
        if not is_done:
            await session.driver.wait(lambda: False, PIN_PAUSE_S)


async def write_and_release(held: LockHandle) -> None:
    """Release the lock, and wait until all members have its value block. Without a quorum that wait is limited."""
    limit = held.lease_rest_s() + held._session.root.keep_us / 1e6 + TRY_PATIENCE_S
    await held._released_by(*held._release(True, False), limit)


async def once_per(
    self: LockClient[H],
    claims: Claims,
    name: str | bytes,
    period: float | timedelta,
    job: Callable[[H], Awaitable[object]],
    *,
    offset: float | timedelta = 0,
    timeout: Timeout = None,
    keep: Keep = None,
    clock: Callable[[], float] | None = None,
) -> bool:
    """Await ``job(held)`` under the lock ``name``, unless the job has already succeeded in the current period.

    See :meth:`dlm.Client.once_per` for the arguments, the result and the exceptions. A cancelled job is not
    recorded.
    """
    if not callable(job):
        raise TypeError(f"job must be a function that takes the lock's handle, not {job!r}")
    attempt = Attempt(Periods.of(period, offset), clock)
    claims.in_block = True
    try:
        held = await self._acquire(
            claims, name, Mode.EX, period if timeout is None else timeout, cache=False, keep=keep
        )
    except LockTimeout as late:
        if not runs_elsewhere(late):
            raise
        return False
    if not await attempt.begin(held):
        held.abandon()
        return False
    try:
        work = job(held)
        if inspect.isawaitable(work):  # a plain function has already done its work
            await work
    finally:
        held._discard_value()  # a value that the job has set must not replace the record
    attempt.succeeded(held)
    await write_and_release(held)
    return True


async def once_per_in_thread(
    self: Any,
    claims: Claims,
    name: str | bytes,
    period: float | timedelta,
    job: Callable[[Held], object],
    *,
    offset: float | timedelta = 0,
    timeout: Timeout = None,
    keep: Keep = None,
    clock: Callable[[], float] | None = None,
) -> bool:
    """Run a job under an exclusive lock, unless the job has already succeeded in the current period.

    If another client is running the job, the call waits, and takes over if that run fails. An exception from the
    job propagates, and the job remains due. The call also raises the exceptions of :meth:`dlm.Client.acquire`,
    except for a :exc:`~dlm.LockTimeout` that is caused by another holder.

    Args:
        name: The name of the job and of its lock.
        period: The length of a period, in seconds or as a ``timedelta``.
        job: Called as ``job(held)`` with the handle of the lock.
        offset: Periods are counted from 1970-01-01 00:00 UTC plus this offset, in seconds or as a ``timedelta``.
        timeout: How many seconds to wait for the lock. ``None`` waits for one period.
        keep: See :meth:`dlm.Client.acquire`.
        clock: A function to use in place of ``time.time``.

    Returns:
        ``True`` if this call ran the job. ``False`` if the job had already succeeded, or is still running
        elsewhere.

    Raises:
        LockLost: The lock was lost. If the job has run, the run may not have been recorded.
        NotConnected: The daemon is unavailable. If the job has run, the run may not have been recorded.
        InvalidRequest: The last recorded run is in the future (code ``clock``), the value block contains other data
            (code ``mismatch``), or the lockspace's ``value_limit`` is too small for the record.
        NotSupported: A node is too old to record periodic jobs.
        TypeError: ``job`` is not callable, or is a coroutine function.
    """
    if not callable(job):
        raise TypeError(f"job must be a function that takes the lock's handle, not {job!r}")

    async def call(held: Held) -> None:
        if inspect.iscoroutine(result := job(held)):
            result.close()
            raise TypeError("a job that is a coroutine function needs AsyncClient.once_per")

    return await once_per(self, claims, name, period, call, offset=offset, timeout=timeout, keep=keep, clock=clock)


async def _has_foreign_value(client: LockClient[Any], held: LockHandle) -> bool:
    """True if the value block holds other data than a record, and no periodic job has pinned the name."""
    try:
        decode_record(held.value)
    except ValueError:
        return not any(each.pinned for each in await inspection.holders(client, held.name) or ())
    return False


async def reset_once(self: Any, claims: Claims, name: str | bytes, timeout: Timeout = None) -> bool:
    """Remove the record of a periodic job's last run, so that the next attempt runs the job.

    A name that no periodic job has used is left unchanged. The call can raise the exceptions of
    :meth:`dlm.Client.acquire`.

    Args:
        name: The name of the job.
        timeout: How many seconds to wait if the job is running. ``None`` waits forever.

    Returns:
        Whether there was a record.

    Raises:
        NotSupported: A node is too old to record periodic jobs.
    """
    held = await self._acquire(claims, name, Mode.EX, timeout, cache=False)
    if await _has_foreign_value(self, held):
        held.abandon()
        return False
    existed = bool(held.value)
    await _set_pin(held, False)
    held.value = b""
    await write_and_release(held)
    return existed
