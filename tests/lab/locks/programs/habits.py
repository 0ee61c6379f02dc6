"""How the programs of a run behave."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any

from dlm.client.session.keeping.batches import BATCH
from dlm.node.restarts.graceful_stop import MOVING_TOGETHER
from dlm.protocol.modes import CR, CW, EX, MODES, PR, PW

#: Some seeds do one thing, as independent choices seldom give all that it needs. Here a weak lock is in the way
#: of a conversion, and a third one waits for its result.
CONVERTING: dict[str, Any] = {
    "tasks": 2, "modes": (PW, PR, PR, CR), "apart": 1.0, "flags": 0.0, "together": 0.0, "recipes": 0.0,
    "converting": 0.9, "alternatives": 0.9, "stop_at_loss": 0.8, "breaking": 0.0, "nesting": 0.0, "repeating": 0.0,
}  # fmt: skip
#: Here a task asks for the same lock again, and nothing keeps that out of the cache.
CACHING: dict[str, Any] = {
    "modes": (EX, PR), "apart": 0.0, "own": 0.8, "flags": 0.0, "together": 0.0, "recipes": 0.0, "converting": 0.0,
    "writing": 0.0, "caching": 0.5, "repeating": 0.9, "nesting": 0.0,
}  # fmt: skip
#: Here programs give no cause for the loss of a lock. Another clock would cost them a part of each lease.
HEALTHY: dict[str, Any] = {
    "stop": 0.0, "stop_at_loss": 0.0, "cut": 0.0, "breaking": 0.0, "other_clocks": 0.0, "only_keepable": True,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Habits:
    """Times are in µs. A chance is that before each action of a task; a share is one of all programs or calls."""

    programs: int  #: per node
    interval: int  #: mean time between two actions of a task
    tasks: int = 1  #: per program
    names: int = 3
    modes: tuple[int, ...] = (EX,)
    spaces: tuple[str, ...] = ("default",)
    own: float = 0.0  #: share of requests for a name that other nodes seldom use
    apart: float = 0.0  #: share of requests for a name that no model client keeps them waiting for
    flags: float = 0.0  #: chance of each flag, of a time-out, of an interrupt and of a transaction
    nesting: float = 0.0  #: chance that a task which holds a lock asks for another one
    converting: float = 0.25  #: chance that a lock in PW or CW is converted rather than released; others less
    alternatives: float = 0.0  #: share of conversions that accept PR or CW instead
    writing: float = 0.0  #: chance that a release writes the value block, which also keeps a lock out of the cache
    together: float = 0.0  #: share of multi-locks
    recipes: float = 0.0  #: share of permits of a semaphore and of terms of an election
    caching: float = 0.0  #: share of requests with ``cache=True``
    repeating: float = 0.0  #: share of requests that repeat the last one, as a cache needs it
    keeping: float = 0.0  #: share of requests with ``keep=True``, or with a shorter time than the cluster's
    renewing: bool = False  #: holders renew their hold limits
    limited: float = 0.0  #: share of requests with ``max_hold``; each program then also has a task that hangs
    staying: float = 0.0  #: chance that a task goes on holding a lock
    breaking: float = 0.0  #: chance to break the locks of a name
    late: int = 0  #: until a slow program reads a frame, at most; half of the programs are slow
    stop: float = 0.0  #: chance to be stopped, for two leases at most
    stop_at_loss: float = 0.0  #: chance to be stopped before it reads of a loss or of a conversion
    end: float = 0.0  #: chance to be killed or to close the client
    remote: float = 0.0  #: share of programs on hosts without a node
    cut: float = 0.0  #: chance that the cable of such a program is cut or reset
    handshake: int = 0  #: a node's time for each of the two steps of such a program's handshake
    other_users: float = 0.0  #: share of programs that are not root
    other_clocks: float = 0.0  #: share of local programs whose clock is not their daemon's
    holders: int = 0  #: tasks that hold one lock for long, per program of the busiest node; others have one
    counting: float = 0.0  #: share of programs that have a counter open
    periodic: bool = False  #: programs with holders also start periodic jobs
    keeping_clients: float = 0.0  #: share of programs that connect with ``keep=True``
    one_address: float = 0.0  #: share of remote programs that know only one node
    only_keepable: bool = False  #: no request is persistent, or limits its keep time
    batch: int = BATCH  #: KEEP or RESUME requests that a client has in flight
    moving_together: int = MOVING_TOGETHER  #: remote clients that leave a stopping node simultaneously

    @staticmethod
    def draw(seed: int, chaos: int, token: int, names: int) -> Habits:
        """Draw the habits of a seed. ``chaos``, ``token``: the duration of the faults and the token timeout."""
        pick = Random(f"programs/habits/{seed}").choice
        drawn = Habits(
            programs=pick([1, 1, 2]),
            interval=chaos // pick([15, 30, 60]),
            tasks=pick([1, 2]),
            names=pick([1, names]),
            modes=pick([(EX,), (EX, EX, PR), (PW, PR, CR), (CW, PR, CR), MODES, MODES]),
            spaces=pick([("default",), ("default", "a", "b")]),
            own=pick([0.0, 0.3, 0.8]),
            apart=pick([0.0, 0.5, 0.9]),
            flags=pick([0.0, 0.05, 0.2]),
            nesting=pick([0.0, 0.1, 0.4]),
            converting=pick([0.1, 0.3, 0.7]),
            alternatives=pick([0.0, 0.3, 0.8]),
            writing=pick([0.0, 0.0, 0.3]),
            together=pick([0.0, 0.1, 0.4]),
            recipes=pick([0.0, 0.0, 0.2]),
            caching=pick([0.0, 0.3, 0.9]),
            repeating=pick([0.0, 0.3, 0.8]),
            breaking=pick([0.0, 0.0, 0.03, 0.2]),
            late=pick([0, token // 10, 2 * token]),
            stop=pick([0.0, 0.02, 0.1]),
            stop_at_loss=pick([0.0, 0.3, 0.8]),
            end=pick([0.0, 0.02, 0.1]),
            remote=pick([0.0, 0.0, 0.5]),
            cut=pick([0.0, 0.03, 0.15]),
            other_users=pick([0.0, 0.0, 0.3]),
            other_clocks=pick([0.0, 0.0, 0.5]),
        )
        return replace(drawn, **pick([{}, {}, {}, CACHING]))
