"""What all nodes wait for because some of them have remote clients. Times are in µs.

A node can end the handles of its local clients at once. A remote client behind a cut relies on its locks until its
lease is over. So a node with ``[remote]`` reports in the commit token how long its leases still run.

* If a view does not continue that node's locks, as it is not primary or the node begins anew, a grace period lasts
  for that time.
* After the forced release of a lockspace, grants in a new one of that name wait for a lease. It counts from when
  all members have the release: from then on each client gets the loss before another lease.
* A node that comes from another ring may have missed such a release. So its grants in all lockspaces but
  ``default``, which is never released, wait for the reported time. If it catches up they wait for a lease, as the
  holder's node may be absent.
"""

from __future__ import annotations

from dlm.replication.lease import Lease, stretched
from dlm.replication.surviving_state import ViewDecision
from dlm.table.messages import TAG, prefix_of
from vsync.types import View

__all__ = ["REMOTE_ASIDE", "RemoteHolders"]

REMOTE_ASIDE = 0x300 | TAG
_BYTES = 4  # a lease is an hour at most
_ALL = b""
WHY = "remote clients of a node may still hold locks"


class RemoteHolders:
    """The waits of one node."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self.possible = False  #: a member of the last primary view, or of a later one, serves remote clients
        self.waits: dict[bytes, int] = {}  #: by prefix of a lockspace: until when
        self._unstable: dict[bytes, int] = {}  # by prefix: the position of a release that a member may lack

    def report(self, now: int) -> dict[int, bytes]:
        """Return the aside of a node that serves remote clients."""
        rest = min(max(self._lease.ever_given_until - now, 0), (1 << 8 * _BYTES) - 1)
        return {REMOTE_ASIDE: rest.to_bytes(_BYTES, "big")}

    def installed(self, view: View, me: int, decision: ViewDecision, now: int) -> None:
        """A regular view has come."""
        self.run(1 << 64, now)
        serving = [entry for _, entry in sorted(view.entries.items()) if REMOTE_ASIDE in entry.announcements]
        if self.possible and view.primary and me in decision.lagging:
            self._wait(_ALL, self._lease.all_over(now))
        self.possible = bool(serving) or (self.possible and not view.primary)
        for entry in serving:
            if not (rest := int.from_bytes(entry.announcements[REMOTE_ASIDE][:_BYTES], "big")):
                continue
            if not view.primary or entry.member.node not in decision.continuing:
                self._lease.wait_for_all(now + stretched(rest), now, WHY)
            elif entry.old_ring != view.entries[me].old_ring:
                self._wait(_ALL, now + stretched(rest))

    def released(self, space: str, position: int, now: int) -> None:
        """A forced release has come, at this position of the ring."""
        self._wait(prefix_of(space), self._lease.all_over(now))
        if not self._lease.alone:
            self._unstable[prefix_of(space)] = position

    def run(self, stable: int, now: int) -> None:
        """All members have the messages before ``stable``."""
        for prefix in [prefix for prefix, position in self._unstable.items() if position < stable]:
            del self._unstable[prefix]
            self._wait(prefix, self._lease.all_over(now))
        self.waits = {key: until for key, until in self.waits.items() if now < until or key in self._unstable}

    def may_hold(self, key: bytes) -> bool:
        """True if a remote client may rely on a lock of this name that the table has dropped."""
        return bool(key[0]) and (_ALL in self.waits or key[: key.index(0) + 1] in self.waits)

    def _wait(self, prefix: bytes, until: int) -> None:
        self.waits[prefix] = max(self.waits.get(prefix, 0), until)
