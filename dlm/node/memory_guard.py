"""Refuses new locks of large users while a member's memory is near its limit (docs/limits.md).

The measurement alone cannot decide that, because Python reuses freed memory but seldom returns it: the refusals
would outlast their cause. So a measurement only fixes a *ceiling* for the *load*, an estimate of the table's size
that falls with each release. Locks are refused while the load is above the ceiling. If the memory grows again
with the load, the new locks are larger than those before, and the ceiling is lowered.

Only the node of a client refuses, before it sends anything, so the replicated table does not depend on this.
"""

from __future__ import annotations

from dlm.arguments import BadArgument
from dlm.node.locks.handles import Sessions
from dlm.node.locks.lock_shares import LockShares
from dlm.replication.replica import Replica
from vsync import limits
from vsync.limits import MemoryUse, user_of
from vsync.status.locks import ServiceFinding

SHORT = "dlm.memory_short"
NAME_BYTES = 2000  #: the load of a name, about that of a lock. It stands for the locks of other nodes, too
SMALL_USER = 100  #: a user whose locks are charged with at most this part of the limit is never refused
LARGEST_USER = 10  #: a node's largest user with less than this part of the load is not the cause
NOISE = 1000  #: a load that has grown by less than this part of the limit does not explain more memory
_REMEDY = "release locks, or raise the memory limit of that daemon's container or unit (docs/limits.md)"


class MemoryGuard:
    """The ceilings of one node."""

    def __init__(self, replica: Replica, sessions: Sessions, shares: LockShares) -> None:
        self._replica, self._host, self._sessions, self._shares = replica, replica.host, sessions, shares
        self.ceilings: dict[int, int] = {}  #: by threshold that was reached, in percent
        self._use = MemoryUse(0, 0, 0)
        self._peak = self._load_at_peak = 0  # the highest percentage, and the load at that moment
        self._fitting = 0  # the last load that needed more memory
        self._logged: set[int] = set()  # the accounts whose refusal is in the log
        self._lacked_table = False  # at a measurement, whose load therefore was too low

    def measured(self, use: MemoryUse | None) -> None:
        """Take a measurement. ``None``: no member is near its limit."""
        if use is None:
            self.ceilings, self._logged = {}, set()
            self._peak = self._load_at_peak = self._fitting = 0
            self._lacked_table = False
            return
        self._lacked_table |= not self._replica.complete
        self._use, load = use, self._load()
        # Memory also grows for other reasons, even during releases. That says nothing about how many locks fit.
        if use.percent > self._peak and load > self._load_at_peak + use.limit // NOISE:
            self._fitting = load
        if not self._peak - limits.MEMORY_RELIEF <= use.percent <= self._peak:
            self._peak, self._load_at_peak = use.percent, load
        for threshold in limits.MEMORY_PERCENTS:
            if use.percent >= threshold:
                self.ceilings[threshold] = min(self._fitting, self.ceilings.get(threshold, self._fitting))
            elif use.percent < threshold - limits.MEMORY_RELIEF:
                self.ceilings.pop(threshold, None)

    def table_arrived(self) -> None:
        """Replace ceilings that were fixed while the table was still being loaded."""
        if self._lacked_table:
            self.measured(None)
            self.measured(self._use)

    def is_short(self) -> bool:
        """True while the load is at a ceiling, or just below it."""
        return bool(self.ceilings) and 10 * self._load() >= 9 * min(self.ceilings.values())

    def check(self, account: int, size: int) -> None:
        """Raise ``BadArgument`` if this user gets no new locks of this size."""
        if self._refuses(account, size):
            cause = f"user {user_of(account)} has too many locks: {self._cause()}"
            if account not in self._logged:
                self._logged.add(account)
                self._host.event(SHORT, user=user_of(account), what=f"{cause}; its new locks are refused")
            raise BadArgument(f"{cause}; {_REMEDY}", code="too_many")

    def findings(self) -> list[ServiceFinding]:
        """Return a warning for ``vsync check``."""
        if not self.is_short():
            return []
        cause = self._cause()
        if users := sorted(user_of(each) for each in self._shares.sizes().used if self._refuses(each, NAME_BYTES)):
            cause += f", so new locks of user {', '.join(map(str, users))} are refused"
        return [{"level": "warning", "code": "memory_short", "cause": cause, "check": "locks", "remedy": _REMEDY}]

    def _refuses(self, account: int, size: int) -> bool:
        load = self._load() + size
        exceeded = [threshold for threshold, ceiling in self.ceilings.items() if load > ceiling]
        if not exceeded:
            return False
        shares = self._shares.sizes()
        own = shares.used.get(account, 0) + size
        if not shares.counts(account) or own <= self._use.limit // SMALL_USER:
            return False
        is_largest = own >= max(shares.used.values(), default=0) and own >= load // LARGEST_USER
        return is_largest or limits.MEMORY_PERCENTS[-1] in exceeded

    def _load(self) -> int:
        table = self._replica.table
        return self._sessions.counts.size + self._sessions.orphans.size + NAME_BYTES * len(table.names)

    def _cause(self) -> str:
        return f"node {self._host.config.name(self._use.node)} uses {self._use.percent} % of its memory limit"
