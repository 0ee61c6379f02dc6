"""The rare states that seeds with a keep time must reach. A search that never gets there proves nothing."""

from __future__ import annotations

from collections import Counter

__all__ = ["ENOUGH_SEEDS", "KEPT_SEED", "RARE_STATES", "gaps", "report"]

KEPT_SEED = "seed with a keep time"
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
    "counter",
    "counter with keep=True",
)


def report(met: Counter[str]) -> list[str]:
    """Return a line for each rare state, and for each excuse that a loss has needed."""
    losses = sorted(what for what in met if what.startswith("loss: "))
    return [f"{met[what]:8} {what}" for what in (*RARE_STATES, *losses)]


def gaps(met: Counter[str]) -> list[str]:
    """Return what the seeds have not exercised, although there were enough of them."""
    if met[KEPT_SEED] < ENOUGH_SEEDS:
        return []
    found = [f"never reached: {what}" for what in RARE_STATES if not met[what]]
    if 3 * met["resumed"] < met["kept"]:
        found.append("less than a third of the kept locks were resumed")
    return found
