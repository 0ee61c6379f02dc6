"""The rare states that seeds with a keep time must reach. A search that never gets there proves nothing."""

from __future__ import annotations

from collections import Counter

KEPT_SEED = "seed with a keep time"
FULL_STOP_SEED = "seed with a full stop"
OUTAGE_SEED = "seed with outages"
OVERLOAD_SEED = "seed with overload"
ENOUGH_SEEDS = 300  #: With fewer seeds that have a keep time, a state may be missed by chance.
RARE_STATES = (
    KEPT_SEED,
    "seed with planned operations only",
    "kept",
    "resumed",
    "ordinary again",
    "kept by the node",
    "kept lock made persistent",
    "kept lock released while offline",
    "kept lock released while suspended",
    "resumed lock broken",
    "KEEP waits for its batch",
    "RESUME waits for its batch",
    "batch with KEEP",
    "batch with PUBLISH",
    "batch with RESUME",
    "client waits for its turn to move",
    "handshake waits for another",
    "graceful restart",
    "stop among requests for tickets",
    "restart as long as promised",
    "keep time raised",
    "keep time lowered",
    "one disk lost",
    "all disks lost",
    "remote lock kept through a stall of a majority",
    "lasting loss of quorum",
    "crash after a confirmation",
    "stall after a grant",
    "resting holder stranded",
    "renewed at rest",
    "woken from a rest",
    "searched for a better node",
    "left a node without a lease",
    "periodic job ran",
    "periodic job skipped",
    "freed at its hold limit",
    "hold limit renewed",
    "paused beyond its hold limit",
    "resumed with a hold limit",
    "counter",
    "counter with keep=True",
)
FULL_STOP_STATES = (
    FULL_STOP_SEED,
    "table restored",
    "table restored by a single node",
    "table restored beside a member without the file",
    "table restored with the rest of an empty wait",
    "table saved again without a primary view",
    "empty table yields",
    "table lost: not_saved",
    "table lost: outdated",
    "saved table unusable",
    "old file put back after a crash",
    "pause",
    "stop during a state transfer",
    "short stop that may cost no lock",
    "simultaneous stop with fencing",
    "failure withdrawn by a late goodbye",
    "return during a recovery",
    "first grant in time",
    "lock resumed from a restored table",
    "term resumed from a restored table",
    "counter continued from a restored table",
    "period skipped with a restored table",
)
OUTAGE_STATES = (
    OUTAGE_SEED,
    "suspended between two sessions",
    "resumed late",
    "resumed late with only a ticket",
    "resumed late by a remote program",
    "resumed late from a restored table",
    "resumed late beside a compatible request",
    "block succeeds after a suspension",
    "block ended without a verdict",
    "job succeeds after a suspension",
    "interrupted block fails with a valid lock",
    "interrupted job fails with a valid lock",
    "interrupted job has no record",
    "interrupted inner block fails with a valid lock",
    "inner block succeeds after a suspension",
    "interrupted release fails with a valid lock",
    "interrupted work has seen its lock return",
    "poller goes on",
    "wait_valid() of AsyncHeld succeeds",
    "wait_valid() of AsyncHeldAll succeeds",
    "wait_valid() of AsyncPermit succeeds",
    "suspended lock given up",
    "suspended handle dropped",
    "handle dropped within its session",
    "suspended lock requested again",
    "returned lock requested through another client",
    "returned lock requested by another task",
    "forgotten handle given up",
    "forgotten handle given up within its session",
    "request granted after an overdue lock",
    "name with an overdue lock listed",
    "overdue lock broken",
    "visit at a node that has just joined",
    "visit at a node that nobody hears",
    "answer set to delivery",
    "answer set to stable",
    "node upgraded",
    "final loss: requested",
    "final loss: overdue for too long",
)
OVERLOAD_STATES = (
    OVERLOAD_SEED,
    "requests waited in the window",
    "request passed over",
    "requests waited at the node",
    "outbox paced",
    "allowance refilled",
    "unlock passed waiting requests",
    "keep passed waiting requests",
    "timed call ended unsent",
    "cancelled call ended unsent",
    "multi call ended unsent",
    "try call ended unsent",
    "timeout waited for its turn",
    "conversion in a burst",
    "addition in a burst",
    "write in a burst",
    "large value for many members",
    "all waiters queued",
    "program killed while its requests wait",
    "crowd without a quorum",
)
_STATES = {
    KEPT_SEED: RARE_STATES,
    FULL_STOP_SEED: FULL_STOP_STATES,
    OUTAGE_SEED: OUTAGE_STATES,
    OVERLOAD_SEED: OVERLOAD_STATES,
}


def gaps(met: Counter[str]) -> list[str]:
    """Return what the seeds have not exercised, although there were enough of them."""
    kinds = [kind for kind in _STATES if met[kind] >= ENOUGH_SEEDS]
    found = [f"never reached: {what}" for kind in kinds for what in _STATES[kind] if not met[what]]
    if KEPT_SEED in kinds and 3 * met["resumed"] < met["kept"]:
        found.append("less than a third of the kept locks were resumed")
    if FULL_STOP_SEED in kinds and 2 * met["table restored"] < met[FULL_STOP_SEED]:
        found.append("the table was restored in less than half of the seeds")
    if OUTAGE_SEED in kinds and met["resumed late"] < met[OUTAGE_SEED]:
        found.append("less than one lock per seed was resumed late")
    return found
