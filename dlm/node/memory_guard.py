"""Refuses new locks of large users, and larger value blocks, while memory is short (docs/limits.md).

The measurement alone cannot decide that, because Python reuses freed memory but seldom returns it: the refusals
would outlast their cause. So a measurement only fixes a *ceiling* for the *load*, an estimate of the table's size
that falls with each release. Locks are refused while the load is above the ceiling. If the memory grows again
with the load, the new locks are larger than those before, and the ceiling is lowered.

Value blocks fill the memory without any change in the load. So near the limit they may not grow, unless even full
blocks on all names would fit into the memory that is left. Those refusals, too, end with the releases.

Only the node of a client refuses, before it sends anything, so the replicated table does not depend on this.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from dlm.node.locks.handles import Sessions
from dlm.node.locks.lock_shares import LockShares
from dlm.protocol.arguments import SMALL_VALUE, BadArgument
from dlm.table.copies.table_copy import Replica
from dlm.table.lockspaces import DEFAULT
from dlm.table.messages import split_key
from dlm.table.names.packing import contents
from vsync.types import limits
from vsync.types.limits import MemoryUse, user_of
from vsync.types.status.node import ServiceFinding

SHORT = "dlm.memory_short"
NAME_BYTES = 2000  #: the load of a name, about that of a lock. It stands for the locks of other nodes, too
SMALL_USER = 100  #: a user whose locks are charged with at most this part of the limit is never refused
LARGEST_USER = 10  #: a node's largest user with less than this part of the load is not the cause
NOISE = 1000  #: a load that has grown by less than this part of the limit does not explain more memory
BLOCK_COPIES = 2  #: a block that is written also needs memory for its message, and leaves gaps
_REMEDY = "release locks, or raise the memory limit of that daemon's container or unit (docs/limits.md)"


class MemoryGuard:
    """The ceilings of one node."""

    def __init__(self, replica: Replica, sessions: Sessions, shares: LockShares) -> None:
        self._replica, self._host, self._sessions, self._shares = replica, replica.host, sessions, shares
        self.ceilings: dict[int, int] = {}  #: by threshold that was reached, in percent
        self._use = MemoryUse(0, 0, 0)
        self._peak = self._load_at_peak = 0  # the highest percentage, and the load at that moment
        self._fitting = 0  # the last load that needed more memory
        self._logged: set[tuple[int, str]] = set()  # the refusals that are in the log, by account and effect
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
        """True while the load is at a ceiling or just below it, or value blocks may not grow."""
        is_at_ceiling = bool(self.ceilings) and 10 * self._load() >= 9 * min(self.ceilings.values())
        return is_at_ceiling or self._limits_values()

    def check(self, account: int, size: int) -> None:
        """Raise ``BadArgument`` if this user gets no new locks of this size."""
        if self.refuses(account, size):
            cause = f"user {user_of(account)} has too many locks: {self._cause()}"
            raise self._refusal(account, cause, "its new locks are refused")

    def value_refusal(self, account: int, key: bytes, value: bytes) -> BadArgument | None:
        """Return the error if this value may not be written.

        The last threshold applies to small users too, because they can fill the blocks that others keep.
        """
        if len(value) <= SMALL_VALUE or not self._limits_values():
            return None
        is_small = self._sessions.counts.size_by_user.get(account, 0) <= self._use.limit // SMALL_USER
        if is_small and limits.MEMORY_PERCENTS[-1] not in self.ceilings:
            return None
        entry = self._replica.table.peek(key)
        if entry is not None and (resource := contents(key, entry)) and len(value) <= len(resource.value):
            return None
        cause = f"value blocks cannot grow beyond {SMALL_VALUE} bytes, because {self._cause()}"
        return self._refusal(account, cause, "such writes are refused")

    def check_facts(self, rows: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Raise ``BadArgument`` if an operator's rows would make the table grow while memory is short."""
        known = self._replica.table.facts.rows
        grows = (row and (key not in known or len(row) > max(len(known[key]), SMALL_VALUE)) for key, row in rows)
        if self.is_short() and any(grows):
            raise BadArgument(f"nothing more can be installed, because {self._cause()}; {_REMEDY}", code="too_many")

    def findings(self) -> list[ServiceFinding]:
        """Return a warning for ``vsync check``."""
        if not self.is_short():
            return []
        cause = self._cause()
        if users := sorted(user_of(each) for each in self._shares.sizes().used if self.refuses(each, NAME_BYTES)):
            cause += f", so new locks of user {', '.join(map(str, users))} are refused"
        if self._limits_values():
            cause += f"; value blocks cannot grow beyond {SMALL_VALUE} bytes"
        return [{"level": "warning", "code": "memory_short", "cause": cause, "check": "locks", "remedy": _REMEDY}]

    def _refusal(self, account: int, cause: str, effect: str) -> BadArgument:
        if (account, effect) not in self._logged:
            self._logged.add((account, effect))
            self._host.event(SHORT, user=user_of(account), what=f"{cause}; {effect}")
        return BadArgument(f"{cause}; {_REMEDY}", code="too_many")

    def _limits_values(self) -> bool:
        """The names of all masters count, because the fullest member may be any of them."""
        if not self.ceilings:
            return False
        table = self._replica.table
        names = table.spaces.names + Counter({DEFAULT.name: len(table.names) - table.spaces.names.total()})
        names.subtract(split_key(key)[0] for key in table.vacant)  # these stay for good, but have no block
        full = sum(names[name] * space.value_limit for name, space in table.spaces.by_name.items())
        return BLOCK_COPIES * full > self._use.limit * (100 - self._use.percent) // 100

    def refuses(self, account: int, size: int) -> bool:
        """True if this user gets no new locks of this size."""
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
