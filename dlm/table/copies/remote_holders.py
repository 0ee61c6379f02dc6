"""What all nodes wait for because some of them have remote clients. Times are in µs.

A node can end the handles of its local clients at once. A remote client behind a cut relies on its locks until its
lease is over. So a node with ``[remote]`` reports in the commit token how long its leases still run. If a view does
not continue that node's locks, as it is not primary or the node starts over, a grace period lasts for that time.
"""

from __future__ import annotations

from dlm.table.copies.lease import Lease, stretched
from dlm.table.copies.surviving_state import ViewDecision
from dlm.table.messages import TAG
from vsync.types.views import View

REMOTE_ASIDE = 0x300 | TAG
_BYTES = 4  # a lease is an hour at most
WHY = "remote clients of a node may still hold locks"


def report(lease: Lease, now: int) -> dict[int, bytes]:
    """Return the aside of a node that serves remote clients."""
    rest = min(max(lease.ever_given_until - now, 0), (1 << 8 * _BYTES) - 1)
    return {REMOTE_ASIDE: rest.to_bytes(_BYTES, "big")}


def wait_for_remote(lease: Lease, view: View, decision: ViewDecision, now: int) -> None:
    """A regular view has come: begin the grace period for the remote clients whose locks it ends."""
    for node, entry in sorted(view.entries.items()):
        rest = int.from_bytes(entry.announcements.get(REMOTE_ASIDE, b"")[:_BYTES], "big")
        if rest and not (view.primary and node in decision.continuing):
            lease.wait_for_all(now + stretched(rest), now, WHY)
