"""Find a lost token within a few rotations, if a member waits for it.

Nobody acknowledges a token, and in an idle ring a member may hold it. So its sender cannot tell a loss, and repeats
it only after ``Timing.token_retransmit``. But a member that has something to send, or a packet that is not yet
stable, knows that the token should be on its way. If it stays away much longer than usual, that member sends
HOLD_CANCEL to all. Each of them then repeats its last token, and all copies but that of the lost one are dropped.
In an idle ring the same search begins after ``Timing.token_retransmit``.

The usual time is measured, so a ring that is slow for its size or its load does not add to that load.
"""

from __future__ import annotations

from vsync.ring.engine_state import EngineState
from vsync.ring.ordering.window import RingWindow
from vsync.ring.states import RETRANSMIT_TIMER
from vsync.wire.frames import FrameType, encode_hold_cancel

SLACK = 32  #: this part of ``Timing.hold`` is added to the time that the token should take


def patience(e: EngineState) -> int:
    """Return the µs after which a frame that takes at most a rotation is probably lost."""
    return e.timing.hold // SLACK + e.timing.linger + 2 * e.usual_wait


def long_patience(e: EngineState) -> int:
    """Like ``patience``, but fast rotations do not make it forget that some were slow."""
    return e.timing.hold // SLACK + e.timing.linger + 2 * e.mean_wait


def expect(e: EngineState, now: int) -> None:
    """This member has passed the token on, and begins to wait for it."""
    if RETRANSMIT_TIMER in e.timers and not e.late_since:
        e.waits_since = now
        e.timers[RETRANSMIT_TIMER] = min(e.timers[RETRANSMIT_TIMER], now + patience(e))


def end_wait(e: EngineState, ring: RingWindow, now: int) -> None:
    """The token has arrived. Update the estimates of the time that it takes."""
    can_rest = ring.forwarding is not None
    if e.waits_since:
        wait = max(now - e.waits_since, e.longest_wait)
        if can_rest:  # waits are rare then, so one stall would count for a long time
            wait = min(wait, 2 * long_patience(e))
        e.mean_wait += (wait - e.mean_wait) // 8
        if can_rest:
            wait = min(wait, 2 * patience(e))
        e.usual_wait += (wait - e.usual_wait) // 8
    elif can_rest and ring.sent_at is not None and (absence := now - ring.sent_at) < e.usual_wait:
        # No wait could have been longer than this absence. Most waits are those for a lost token, and outlast the
        # patience. If only they were measured, every loss would delay the next search.
        e.usual_wait = (e.usual_wait + absence) // 2
    e.waits_since = e.late_since = e.longest_wait = 0


def seen_elsewhere(e: EngineState, ring: RingWindow) -> None:
    """Another member has just used the token, so it is not lost. Begin the wait again, unless it is needed here."""
    is_needed = e.queue or e.pieces or ring.cancel_sent
    if e.waits_since and not e.late_since and not is_needed and ring.sent_at is not None:
        e.longest_wait = max(e.longest_wait, e.now - e.waits_since)
        e.timers[RETRANSMIT_TIMER] = ring.sent_at + e.timing.token_retransmit
        expect(e, e.now)


def ask_all(e: EngineState, ring: RingWindow, now: int) -> None:
    """The token is late. The pauses between two such requests grow."""
    e.counters["token_late"] += 1
    e.late_since = e.late_since or now
    e.multicast(ring, encode_hold_cancel(e.headers[FrameType.HOLD_CANCEL], ring.id))
    repeat(e, ring, now)
    pause = max(patience(e), (now - e.late_since) // 2)
    e.timers[RETRANSMIT_TIMER] = now + min(pause, e.timing.token_retransmit)


def repeat(e: EngineState, ring: RingWindow, now: int) -> None:
    """A member waits for the token. Send the last one again, unless it has only just left."""
    if ring.held is not None or ring.sent_token is None or ring.sent_at is None:
        return
    if now - max(ring.sent_at, e.repeated_at) >= min(patience(e), e.timing.token_retransmit) // 2:
        e.repeated_at = now
        e.counters["token_retransmit"] += 1
        e.send(ring.successor.node, ring.sent_token)
