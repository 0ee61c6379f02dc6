"""Repeats the request for a permit or of a barrier's party after the refusal ``former_recipe``.

A node of 0.7.0 leaves it to the library to repeat a void request for a permit. Every node refuses a party while the
name of its barrier has an ordinary lock. No event says when either is over, so the caller pauses in between.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from dlm.client.session.session import Session
from dlm.recipes import pins
from vsync.flows.deadline import GRACE_S, Deadline
from vsync.flows.flow import Flow

R = TypeVar("R")


async def until_accepted(session: Session, deadline: Deadline, request: Callable[[], Flow[R | None]]) -> R | None:
    """Return the first result of ``request`` that is not ``None``, or ``None`` if the time is over before that."""
    if (result := await request()) is not None:
        return result
    # A try waits for no holder, but this refusal does not mean that there is one.
    limit, pauses = Deadline(GRACE_S) if deadline.timeout == 0 else deadline, pins.pauses()
    while result is None and not limit.over:
        await pins.sleep(session, limit.within(next(pauses)))
        result = await request()
    return result
