"""The request of a ``dlm run`` that may be inside others, so that deadlocks between scripts are found.

Each run holds its lock in a transaction of its own, and its command inherits the ids in ``DLM_XIDS``. While an
inner run waits, all outer ones wait. To say so it queues an NL request in each outer transaction behind its own
request. One transaction for all would be wrong: two inner runs side by side may well wait for each other.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from dlm.client.client import Client
from dlm.client.session import refusals
from dlm.client.session.deadline import FOREVER, Deadline
from dlm.client.session.flows import Claims, blocking_call
from dlm.client.session.held import Held
from dlm.client.session.requests import LockRequest
from dlm.client.session.session import Session
from dlm.client.session.transaction import XID_BITS
from dlm.types.locks import Mode
from vsync.ipc.reply import Reply

VARIABLE = "DLM_XIDS"


def outer_xids() -> list[int]:
    """Return the transactions of the runs around this one, the outermost first. Other words are passed over."""
    numbers = [int(word) for word in os.environ.get(VARIABLE, "").split() if word.isdecimal() and len(word) < 20]
    return [xid for xid in numbers if 0 < xid < 1 << XID_BITS]


@blocking_call
async def acquire_inside(
    locks: Client,
    claims: Claims,
    name: bytes,
    mode: Mode,
    timeout: float | None,
    xids: Sequence[int],
    max_hold: float | None,
) -> Held:
    """As ``Client.acquire``, in the last of these transactions. The others wait with it."""
    deadline = Deadline(timeout)
    outer = xids[:-1] if timeout != 0 else ()

    async def request(session: Session) -> Held:
        held = Held(session, name, mode)
        held._limit_hold(max_hold)
        own = LockRequest(claims, held, deadline, xid=xids[-1])
        behind = [LockRequest(claims, Held(session, name, Mode.NL), FOREVER, xid=xid) for xid in outer]
        signals = [each.reply for each in (own, *behind)]

        def refused() -> list[Reply]:
            return [reply for reply in signals if reply.error is not None]

        await session.driver.wait(lambda: own.reply.settled or refused(), deadline.rest(), *signals)
        if refused() and not own.reply.settled:
            refusals.result(refused()[0], name, deadline.timeout)
        for each in behind:
            each.held.abandon()
        return await own.granted(True)

    return await locks.attempt(request, claims, deadline, name)
