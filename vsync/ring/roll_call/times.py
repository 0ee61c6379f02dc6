"""The times and ratios of the roll call, each with its reason. The times follow from the timers of the ring."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from vsync.types.timing import Timing

HISTORY = 20  #: calls that count for a grade
MANY_MISSED = HISTORY // 2  #: of those calls; one short pause does not explain this many
#: A debt, or a number of points, counts only beyond this multiple of the majority's. If all hosts are overloaded,
#: failing one of them does not help.
OUTLIER = 2
OUTLIER_LAG = 3  #: the same for the time that answers take
CLEARLY_SLOWER = 2  #: one end of a bad path is blamed only if its other paths are this much slower than the other's
LEASE_PARTS = 2  #: each further suspect gets one of this many parts of the remaining lease, so some always remains


class Pace(NamedTuple):
    """The times of the roll call, in µs unless noted. The comments give their values with the default timers."""

    # Calls
    interval: int  #: between two calls: 50 ms
    allowed: int  #: intervals within which an answer is in time: 4
    window: int  #: the same in µs: 200 ms
    lasting: int  #: intervals after which a single path counts as broken: 8
    fresh: int  #: a node that answers in time sends its reports at least this often: 250 ms
    stall_gap: int  #: each interval confirms a stall, so it is over after this time without that: 100 ms
    aftermath: int  #: a lossy or starved host stalls the ring again soon, so calls continue this long: 2 s
    join_gap: int  #: a gathering node sends a JOIN within this time, in spite of its jitter: 100 ms
    # The budget
    patience: int  #: without progress, during which only the roll call fails members: 2.4 s
    long_silence: int  #: neither a slow disk nor a busy host explains this: 500 ms
    suspicion: int  #: a node that is a suspect this long has used up the budget; finding it took the rest: 700 ms
    urgent: int  #: with less of the lease left, any further wait would cost the healthy nodes their locks: 400 ms
    max_debt: int  #: the limit lets a repaired host get rid of its debt: 2 s
    step: int  #: a view change that has advanced within this time is moving; a step includes a disk write: 400 ms
    stuck: int  #: without a step; repeating the commit token has not helped by then: 400 ms
    max_excused: int  #: intervals after an outage in which TCP connections resume and no node is blamed: 12
    straggler_joins: int  #: join intervals that a merge waits for those, well within the consensus timeout: 5
    # Probation
    absence: int  #: a live node outside the ring is heard more often, because it looks for other rings: 2 s
    short_probation: int  #: several leases, so that the ring works most of the time beside a flapping host: 8 s
    long_probation: int  #: for a host that has failed again: 32 s
    forgotten: int  #: without a failure, after which earlier ones no longer count: 64 s


@lru_cache(maxsize=16)
def pace_of(timing: Timing) -> Pace:
    """Return the times that go with these timers."""
    token, lease = timing.token, timing.lease
    # Calls go as often as JOINs, but a budget has room for 10 to 20: enough for a grade, and little traffic.
    shortest_interval, longest_interval = token // HISTORY, token // (HISTORY // 2)
    interval = max(1, shortest_interval, min(timing.join, longest_interval))
    # Most of the budget must remain when an answer is overdue. But a call is never late at the very next one.
    longest_round_trip, fewest_intervals = token // 5, 2
    allowed = max(fewest_intervals, longest_round_trip // interval)
    window = allowed * interval
    urgent = lease // 5
    # A node that is silent on all paths must be found before one of its paths counts as broken.
    lasting = max(2 * allowed, min(timing.consensus, urgent) // interval)
    # Members that cannot renew their lease have nothing left to lose. With a long lease, a few timeouts suffice.
    after_lease, after_timeouts = lease + token * 2 // 5, token + 4 * timing.consensus
    patience = min(after_lease, after_timeouts)
    step = 2 * window
    short_probation = 4 * min(lease, patience)
    long_probation = 4 * short_probation
    return Pace(
        interval=interval,
        allowed=allowed,
        window=window,
        lasting=lasting,
        fresh=window + interval,
        stall_gap=2 * interval,
        aftermath=2 * token,
        join_gap=2 * timing.join,
        patience=patience,
        long_silence=token // 2,
        suspicion=token * 7 // 10,
        urgent=urgent,
        max_debt=2 * token,
        step=step,
        stuck=max(step, 3 * timing.join),
        max_excused=3 * allowed,
        straggler_joins=timing.consensus * 2 // 3 // timing.join,
        absence=max(2 * token, 4 * timing.merge),
        short_probation=short_probation,
        long_probation=long_probation,
        forgotten=2 * long_probation,
    )
