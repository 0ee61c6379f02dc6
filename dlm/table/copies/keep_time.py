"""The keep time, and what a lock table that begins empty waits for because of it (M9). Times are in µs.

A kept handle is valid for its keep time beyond its last lease. The table knows each kept lock, so others wait only
for those. But a table that begins empty knows none, so all its grants wait for the longest keep time that a handle
may have. That can be longer than the setting, which may have been lowered. So each node stores the longest time
that it knows, and reports it in the commit token. It also reports the rest of such a wait, for nodes that join.
A node with an empty disk starts with the keep time of its configuration (``vsync.config.new_cluster``).

In a larger cluster, other members can keep locks while this node is away, so it always stores at least the setting.
The only node of a cluster answers every KEEP itself. It stores a time only while a lock has it (M21). It writes
in the background then, because a bad disk must not stop its ordinary locks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgpack

from dlm.table.copies.lease import Lease, stretched
from dlm.table.copies.saved_table import saved_summaries
from dlm.table.copies.surviving_state import ViewDecision, decide_view
from dlm.table.messages import TAG
from vsync.helpers.shapes import COUNT, unpacked
from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.policy import newest_primary
from vsync.service import Host
from vsync.types.views import NO_RING, View

KEEP_ASIDE = 0x900 | TAG
WHY = "the lock table started empty, and kept locks may still be held"
WHY_EMPTY_DISKS = "no node remembers this cluster, and kept locks may still be held if the disks were lost"


class KeepTime:
    """What one node knows of keep times."""

    def __init__(self, host: Host, lease: Lease) -> None:
        self._host = host
        self._lease = lease
        self.setting = 0  #: for locks that are kept from now on; 0: none is
        self.longest = host.config._former_keep  #: of any handle that may be valid; the state directory has it
        self.least = 0  #: what ``longest`` is even while no lock is kept
        self.review_at = 0  #: until then ``longest`` does not fall: an older KEEP may be under way
        self._synced = self.longest  #: the disk has at least this, whatever becomes of the unfinished writes
        self._writes = 0  #: in the background
        self._waiting: list[tuple[int, Callable[[bool], None]]] = []  #: for the last of those, with a keep time
        self._empty_until = 0  #: kept locks of a lost table may be valid until then
        self._why = ""

    @property
    def reason_to_wait(self) -> str:
        """Why the grace period lasts so long, if kept locks of a lost table are the cause; otherwise empty."""
        return self._why if self._empty_until >= self._lease.grace_until else ""

    @property
    def at_most(self) -> int:
        """The longest keep time that a lock has now, or can get."""
        return max(self.longest, self.setting)

    def report(self, attempts: Sequence[View], now: int) -> dict[int, bytes]:
        """Return the aside of this node, as if it had also installed these pending views."""
        longest, rest = self.longest, self.empty_wait(now)
        for view in attempts:
            longest = max(longest, self._least_in(view), _reported(view)[0])
            if view.primary:
                rest = max(rest, self._wait_in(view, decide_view(view), now))
        return {KEEP_ASIDE: msgpack.packb((longest, rest))} if longest or rest else {}

    def installed(self, view: View, decision: ViewDecision, now: int) -> None:
        """A regular view has come, and the lease has taken it in."""
        if view.primary:
            self.setting = self._setting_in(view) if self._host.config.quorum.excludes else 0
            self.least = min(self.setting, self._least_in(view))
            if self._host.me.node not in decision.full and (wait := self._wait_in(view, decision, now)):
                self._empty_until = max(self._empty_until, now + wait)
                self._why = WHY_EMPTY_DISKS if newest_primary(view.entries.values()) == NO_RING else WHY
                self._lease.wait_for_all(self._empty_until, now, self._why)
                self._host.event("dlm.grants_wait", ms=(self._empty_until - now) // 1000, why=self._why)
        self._store(max(self.longest, self.least, _reported(view)[0]), now)

    def when_stored(self, keep_time: int, now: int, then: Callable[[bool], None]) -> None:
        """The table has applied a KEEP. Call ``then`` when a restart would wait for it, or with False."""
        if keep_time <= self._synced:
            then(True)
            return
        self._waiting.append((keep_time, then))
        if keep_time > self.longest or not self._writes:
            self._postpone_review(longest := max(keep_time, self.at_most), now)  # one write serves all times
            self._write(longest, in_background=True)

    def written(self, has_succeeded: bool) -> None:
        """A write in the background has ended. Writes end in their order."""
        self._writes -= 1
        if not self._writes:
            self._synced = self.longest if has_succeeded else self._synced
            waiting, self._waiting = self._waiting, []
            for keep_time, then in waiting:
                then(keep_time <= self._synced)

    def empty_wait(self, now: int) -> int:
        """Return how long grants still wait because a table has started empty."""
        return max(self._empty_until - now, 0)

    def table_was_lost(self, now: int) -> bool:
        """True while programs may still hold kept locks of a former table."""
        return now < self._empty_until

    def review(self, in_table: Iterable[int], now: int) -> None:
        """Forget a time that is longer than ``least`` and than those of the locks in the complete table."""
        self._postpone_review(longest := max([self.least, *in_table]), now)
        if longest != self.longest:
            self._write(longest, in_background=not self.least)

    def _store(self, longest: int, now: int) -> None:
        self._postpone_review(longest, now)
        if longest != self.longest or self._synced < self.least:
            self._write(longest, in_background=False)

    def _postpone_review(self, longest: int, now: int) -> None:
        self.review_at = max(self._lease.all_over(now) + stretched(longest), self._empty_until)

    def _write(self, longest: int, in_background: bool) -> None:
        self.longest, self._synced = longest, min(self._synced, longest) if in_background else longest
        self._writes += in_background
        self._host.store_keep(longest, in_background)

    def _wait_in(self, view: View, decision: ViewDecision, now: int) -> int:
        """Return how long a member of this primary view waits that does not bring the table along."""
        longest, rest = _reported(view)
        if decision.with_table:
            saved = saved_summaries(view)
            rest = max([rest, *(saved[node].empty_wait for node in decision.restored)])  # M20
            return rest and stretched(rest)
        if newest_primary(view.entries.values()) != NO_RING:  # a node may have crashed before it stored the time
            longest = max(longest, self._least_in(view))
        return longest and self._lease.all_over(now) - now + stretched(longest)

    def _least_in(self, view: View) -> int:
        """Return the keep time that a lock may get without this node's knowledge."""
        nodes = node_list_of(view.entries)
        return self._setting_in(view) if nodes is not None and len(nodes.peers) > 1 else 0

    def _setting_in(self, view: View) -> int:
        """Return the agreed keep time. A single node without a disk loses its table at each restart (M21)."""
        nodes = node_list_of(view.entries)
        if nodes is None or nodes.settings is None:
            return 0
        return nodes.settings.timing.keep if len(nodes.peers) > 1 or self._host.has_disk else 0


def _reported(view: View) -> tuple[int, int]:
    """Return the longest keep time, and the longest rest of a wait, that members have reported."""
    longest = rest = 0
    for entry in view.entries.values():
        try:
            said = unpacked(entry.announcements[KEEP_ASIDE], (COUNT, COUNT))
        except (KeyError, ValueError):
            continue
        longest, rest = max(longest, said[0]), max(rest, said[1])
    return longest, rest
