"""Hold the token for a moment if this member alone is sending.

A program that takes and releases locks in turn sends its next message when the last one is delivered. If the token
were passed on at once, it would be under way just then, and each message would wait until it has come round. So a
member that was the only sender for some visits holds the token, for ``Timing.linger`` at most, and sends new
messages as they come. It sends no more packets than at any other visit. To the other members this is one visit that
takes longer.

All members see whose packets arrive, so they know which one may be holding the token. A member that has something
to send asks for the token with a HOLD_CANCEL frame; if that is lost, it waits until the time is over. The token is
also passed on at once when a service waits for it to go round.
"""

from __future__ import annotations

from vsync.ring.engine_state import EngineState
from vsync.ring.ordering.window import PACKETS_PER_VISIT, RingWindow
from vsync.ring.states import (
    HOLD_TIMER,
    OPERATIONAL,
)
from vsync.wire.frames import Token

__all__ = ["keep_token", "release", "sole_sender"]

STREAK = 2  #: visits with packets of one member only before it holds the token


def sole_sender(ring: RingWindow) -> bool:
    """True if only one member has sent for some visits: it may be holding the token."""
    return ring.sole_sender_visits >= STREAK


def keep_token(e: EngineState, ring: RingWindow, token: Token, new: int, now: int) -> bool:
    """Hold the token if that is likely to pay. ``new`` is the number of packets that were just made."""
    if new:
        ring.last_sent_at = now
    until = ring.held_until or ring.last_sent_at + e.timing.linger
    if now >= until or ring.sent >= PACKETS_PER_VISIT or e.queue or e.pieces:
        return False
    if not ring.held_until:
        if not _pays(e, ring, token, new):
            return False
        ring.held_until = until
        e.counters["token_linger"] += 1
    ring.held = token
    e.timers[HOLD_TIMER] = until
    return True


def _pays(e: EngineState, ring: RingWindow, token: Token, new: int) -> bool:
    return (
        e.state is OPERATIONAL
        and not ring.alone
        and ring.sent_last
        and sole_sender(ring)
        and token.backlog == ring.own_backlog  # no other member has messages to send
        and not token.requests
        and ring.aru == token.seq
        and ring.delivered == ring.aru - new  # no SAFE packet waits for the token
    )


def release(e: EngineState, now: int) -> None:
    """A service or another member waits for the token to go round."""
    ring = e.ring
    ring.sole_sender_visits = 0
    if ring.held_until and e.state is OPERATIONAL:
        ring.held_until = now
        e.timers[HOLD_TIMER] = now
