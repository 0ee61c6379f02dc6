"""The rare states that seeds with a keep time must reach. A search that never gets there proves nothing."""

from __future__ import annotations

from collections import Counter

__all__ = ["ENOUGH_SEEDS", "FULL_STOP_SEED", "FULL_STOP_STATES", "KEPT_SEED", "RARE_STATES", "gaps", "report"]

KEPT_SEED = "seed with a keep time"
FULL_STOP_SEED = "seed with a full stop"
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


def report(met: Counter[str]) -> list[str]:
    """Return a line for each rare state, and for each excuse that a loss has needed."""
    losses = sorted(what for what in met if what.startswith("loss: "))
    states = (*(RARE_STATES if met[KEPT_SEED] else ()), *(FULL_STOP_STATES if met[FULL_STOP_SEED] else ()))
    return [f"{met[what]:8} {what}" for what in (*states, *losses)]


def gaps(met: Counter[str]) -> list[str]:
    """Return what the seeds have not exercised, although there were enough of them."""
    found = []
    if met[KEPT_SEED] >= ENOUGH_SEEDS:
        found += [f"never reached: {what}" for what in RARE_STATES if not met[what]]
        if 3 * met["resumed"] < met["kept"]:
            found.append("less than a third of the kept locks were resumed")
    if met[FULL_STOP_SEED] >= ENOUGH_SEEDS:
        found += [f"never reached: {what}" for what in FULL_STOP_STATES if not met[what]]
        if 2 * met["table restored"] < met[FULL_STOP_SEED]:
            found.append("the table was restored in less than half of the seeds")
    return found
