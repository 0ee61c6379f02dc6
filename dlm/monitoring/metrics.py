"""The metrics of the lock service, from its part of the status."""

from __future__ import annotations

from dlm.types.status import LockStatus
from vsync.monitoring.metrics.metric import Metric, one_of, seconds

STATES = ("running", "no_quorum", "catching_up", "joining")
REASONS = (
    "quorum", "catch-up", "transfer", "lease", "leaving", "draining", "horizon", "fencing", "recovery", "delay",
    "disks", "stable",
)  # fmt: skip


def _deferred_since(locks: LockStatus) -> dict[str, float | None]:
    return {
        reason: seconds(max((row["since_us"] or 0 for row in locks["waiting"] if row["for"] == reason), default=0))
        for reason in REASONS
    }


# fmt: off
LOCKS: tuple[Metric[LockStatus], ...] = (
    Metric("dlm_state", "1 for the current state of the lock service, 0 for the other states.",
           lambda s: one_of(STATES, s["state"].replace(" ", "_")), ("state",)),
    Metric("dlm_draining", "1 if the node is draining: it refuses new lock requests after vsync drain.",
           lambda s: s["draining"] is not None),
    Metric("dlm_lease_remaining_seconds", "How long the node's locks stay valid if its lease is not renewed.",
           lambda s: s["lease_left_ms"] / 1000),
    Metric("dlm_locks", "Locks that the node's clients hold or wait for, excluding idle cached locks.",
           lambda s: s["handles"]),
    Metric("dlm_grants_total", "Locks granted to the node's clients. Reuse of a cached lock is not counted.",
           lambda s: s["grants"]),
    Metric("dlm_refusals_total", "Lock requests from the node's clients that finished without a grant.",
           lambda s: s["refusals"], ("reason",)),
    Metric("dlm_locks_lost_total", "Locks that the node's clients lost without releasing them.",
           lambda s: s["lost"]),
    Metric("dlm_locks_broken_total", "Locks taken away from the node's clients by dlm break.",
           lambda s: s["broken"]),
    Metric("dlm_deferred_replies", "Replies to clients that the node is currently holding back.",
           lambda s: s["deferred"]),
    Metric("dlm_deferral_seconds", "How long grants have been deferred for this reason, or 0 if it does not apply.",
           _deferred_since, ("reason",)),
    Metric("dlm_divergences_total", "Number of times that copies of the lock table were found to differ.",
           lambda s: s["diverged"]),

    Metric("dlm_cluster_names", "Lock names in the lock table. The placement 'shared' counts replicated names.",
           lambda s: {"private": s["private"], "shared": s["shared"], "handover": s["handover"]}, ("placement",)),
    Metric("dlm_cluster_kept_locks", "Locks that would outlive their session, including parked locks.",
           lambda s: s["kept"]),
    Metric("dlm_cluster_parked_locks", "Kept locks that are waiting for their program to reconnect.",
           lambda s: s["parked"]),
    Metric("dlm_cluster_lockspaces", "Lockspaces in the lock table.",
           lambda s: s["spaces"]),
    Metric("dlm_cluster_waiters", "Requests that are waiting for a lock.",
           lambda s: s["waiters"]),
    Metric("dlm_cluster_longest_wait_seconds",
           "Age of the oldest waiting request, or 0 if there is none. Standby candidates do not count.",
           lambda s: seconds(wait["waited_us"]) if (wait := s["longest_blocked"]) else 0),
    Metric("dlm_cluster_unfenced_nodes", "Failed nodes that have yet to be fenced (STONITH).",
           lambda s: len({row["node"] for row in s["fences"]})),
    Metric("dlm_cluster_fencing_attempts", "Failed attempts to power off the nodes that have yet to be fenced.",
           lambda s: sum(row["attempts"] for row in s["fences"])),
)
# fmt: on
