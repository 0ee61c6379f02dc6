"""What live and ready mean. The reasons are fixed words, because anybody may read ``/livez`` and ``/readyz``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from vsync.client.probe import Probe
from vsync.types.status.node import LockSummary

_NOT_LIVE = {
    "not_running": "vsyncd is not running",
    "stopped": "vsyncd is stopped or frozen",
    "disk_hung": "the ring's thread is waiting for the disk",
    "no_answer": "the ring's thread does not reply",
}
#: With these the ring may well turn, and a restart would cost all clients of the node their locks.
_NOT_ADMITTED = {
    "denied": "the exporter's user may not use the socket of vsyncd",
    "no_descriptors": "vsyncd has no file descriptors for new sessions",
    "runtime_full": "vsyncd has no room for the lease files of new sessions",
    "refused": "vsyncd refuses new sessions",
    "waiting": "vsyncd is waiting for its cluster",
}
TROUBLES = _NOT_LIVE | _NOT_ADMITTED  #: by ``Trouble.kind``


def why_not_live(seen: Probe) -> str | None:
    """Return why the daemon needs a restart, if it does. Quorum has no part in it: a restart brings none."""
    return _NOT_LIVE.get(seen.trouble.kind) if seen.trouble else None


def why_not_ready(seen: Probe) -> str | None:
    """Return why a new client would get no lock at this node, or why a rollout must not stop the next one yet."""
    if seen.trouble:
        return TROUBLES.get(seen.trouble.kind, "vsyncd did not report its status")
    assert seen.status is not None
    view, locks = seen.status["view"], seen.status["services"].get("dlm")
    if not (view and view["primary"]):
        return "no quorum"
    if why := missing_copies(seen.status) or (locks and _why_no_locks(locks)):
        return why
    store = seen.status.get("key_store")
    autopilot = store.get("autopilot") if store else None
    return "the votes are still changing" if autopilot and autopilot.get("awaits_votes") else None


def missing_copies(status: Mapping[str, Any]) -> str:
    """Return why the next step of an operator or a rollout must wait: it may wipe another disk."""
    for name, store in status.get("stores", {}).items():
        if store["waits_for_copies"]:
            return f"too few members have a copy of the {name}"
        if not store["has_copy"]:
            return f"the node has not stored its copy of the {name} yet"
    return ""


def _why_no_locks(locks: LockSummary) -> str | None:
    """Fencing and recovery do not count: they concern all nodes alike, and recovery needs a client."""
    if "draining" in locks and locks["draining"] is not None:
        return "the node is draining"
    if any(row["for"] == "leaving" for row in locks["waiting"]):
        return "the node is leaving"
    if locks["state"] != "running":
        return "the node is still receiving the lock table"
    return None if locks["lease_left_ms"] else "the node has no lease"
