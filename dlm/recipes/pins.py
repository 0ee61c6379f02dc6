"""What job records, counters and tooz groups share. Each is a pinned name, which a quorum of disks stores.

A node lets such a call wait for as long as the disks take. So the waits here ask for the node's reason when the
caller's time is over, and give up if it is the disks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, TypeVar

from dlm.client.session import inspection, refusals
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.lock_client import LockClient
from dlm.client.session.session import Session
from dlm.errors import LockTimeout, NotConnected, NotHeld
from dlm.types.locks import Mode
from dlm.types.recipe_names import GROUP, stored_for
from vsync.flows.deadline import GRACE_S, TRY_PATIENCE_S, Deadline, Timeout, checked_timeout
from vsync.flows.flow import Flow
from vsync.ipc.reply import Signal

R = TypeVar("R")

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.002, 0.25  #: before a request is repeated


def pauses() -> Iterator[float]:
    """Yield growing pauses. Most reasons to repeat a request pass in milliseconds, but a full disk stays."""
    seconds = FIRST_PAUSE_S
    while True:
        yield seconds
        seconds = min(2 * seconds, LONGEST_PAUSE_S)


async def sleep(session: Session, seconds: float) -> None:
    """Let the caller's thread or task pause."""
    await session.driver.wait(lambda: False, seconds)


async def naming_disks(client: LockClient[Any], request: Flow[R]) -> R:
    """Run a flow that locks a pinned name. The grant waits for the disks, so they may be the cause of a timeout."""
    try:
        return await request
    except LockTimeout as late:
        if (session := client._connection.session) is not None:
            await session.blame_disks(late)
        raise


async def confirm(session: Session, limit: Deadline) -> None:
    """Wait until all pins and pinned values that the node has shown are stored. Raises if some may be lost."""
    pause = pauses()
    while not (await session.answer(session.request("confirm_facts", {}), b"", limit, True))["confirmed"]:
        if limit.over and (trouble := await session.disk_trouble()):
            raise refusals.not_stored(b"", trouble)
        await sleep(session, next(pause))


async def set_pin(held: LockHandle, on: bool, deadline: Deadline, *, only_asks: bool = False) -> None:
    """Repeat the request until it has taken effect, or until the lock is lost. A kept lock may move meanwhile.

    ``only_asks`` is for a caller that will write nothing. If the disks are in trouble, it is enough for that caller
    that the node does not refuse it.
    """
    is_done, limit, pause = False, deadline.patient(), pauses()
    while True:
        await held._wait_for_lease(Deadline(TRY_PATIENCE_S))
        if is_done:
            return
        session = held._session
        with suppress(NotConnected, NotHeld):
            reply = session.request("pin", {"h": held._serial, "on": on})
            seconds = limit.within(GRACE_S if only_asks else TRY_PATIENCE_S) or GRACE_S
            if await session.driver.wait(reply.done, seconds, reply):
                is_done = refusals.result(reply, held.name)["pinned"] == on
        if not is_done and (only_asks or limit.over) and (trouble := await session.disk_trouble()):
            if not only_asks:
                raise refusals.disks_too_late(held.name, deadline.timeout, trouble)
            is_done = True
        if not is_done:
            await sleep(session, next(pause))


async def _wait_for_write(
    held: LockHandle, ready: Callable[[], object], limit: Deadline, for_disks: Deadline, signal: Signal
) -> None:
    """Wait until ``ready()`` or until the limit. Raises ``NotStored`` if the disks take longer than they may."""
    session, seconds = held._session, for_disks.rest()
    while not await session.driver.wait(ready, limit.rest() if seconds is None else limit.within(seconds), signal):
        if (trouble := await (session.connection.session or session).disk_trouble()) and not ready():
            raise refusals.not_stored(held.name, trouble)
        if limit.over:
            return
        seconds = GRACE_S


async def release_within(held: LockHandle, for_disks: Deadline) -> None:
    """Release the lock, and wait until its value block is stored. Bad disks get no more time than ``for_disks``."""
    lost, unlocks = held._release(True, False)
    rest = for_disks.rest()  # in any other case, a known outcome is worth some seconds more
    limit = Deadline(None if rest is None else max(rest, TRY_PATIENCE_S))
    for reply, _ in () if lost else unlocks:
        await _wait_for_write(held, reply.done, limit, for_disks, reply)
    await held._released_by(lost, unlocks, 0)


async def write_and_release(held: LockHandle, timeout: Timeout = None) -> None:
    """Release the lock, and wait until its value block is stored. Without a quorum that wait is limited.

    A job whose record is lost runs again. So for a lock that can be resumed late, the client's patience counts too,
    or else the ``timeout`` that the caller has given for the lock. That also limits the wait for the disks.
    """
    session, limit = held._session, held._write_limit_s()
    patience = checked_timeout(timeout) if session.connection.patience is None else session.connection.patience
    deadline = Deadline(None if patience is None else max(patience, session.root.keep_us / 1e6))
    await held._wait_for_verdict(deadline.rest())
    lost, unlocks = held._release(True, False)
    for_disks = Deadline(timeout).patient()
    if lost is None and (kept := held._record.kept) is not None and kept.has_proof:
        await _wait_for_write(held, lambda: kept.is_released is not None, deadline, for_disks, session.changed)
        if kept.is_released and not refusals.refused_value(kept.freed.error, held.name):
            return
        limit = max(limit - (deadline.timeout or 0), 0)
    rest = Deadline(limit)
    for reply, _ in () if lost else unlocks:
        await _wait_for_write(held, reply.done, rest, for_disks, reply)
    await held._released_by(lost, unlocks, rest.rest())


async def is_pinned(client: LockClient[Any], name: bytes) -> bool:
    """True if this client's node shows a pin on the name."""
    return any(each.pinned for each in await inspection.holders(client, name) or ())


async def delete(
    client: LockClient[Any],
    claims: Claims,
    name: bytes,
    timeout: Timeout,
    kind: str,
    decode: Callable[[bytes], object],
) -> bool:
    """Remove the pin and the value of a name that ``kind`` uses, and return whether it had a value.

    A name is left alone if it is pinned for something else. So is one without a pin if ``decode`` raises
    ``ValueError``, because another program uses its block.
    """
    deadline = Deadline(timeout)
    claims.kind = ""
    held = await naming_disks(client, client._acquire(claims, name, Mode.EX, timeout, cache=False))
    try:
        decode(held.value)
    except ValueError:
        is_own = stored_for(name, held.value) == kind and await is_pinned(client, name)
    else:
        is_own = bool(held.value) or stored_for(name) != GROUP
    if not is_own:
        held._abandon()
        return False
    existed = bool(held.value)
    await set_pin(held, False, deadline)  # first: an operator may not write while another user's pin is there
    held.value = b""
    await write_and_release(held, deadline.patient().rest())
    return existed
