"""The metrics of the lock service, from its part of the status."""

from __future__ import annotations

from vsync.metrics.metric import Metric, one_of, seconds
from vsync.status.locks import LockStatus

__all__ = ["LOCKS"]

STATES = ("running", "no_quorum", "catching_up", "joining")
REASONS = (
    "quorum", "catch-up", "transfer", "lease", "leaving", "draining", "horizon", "fencing", "recovery", "delay",
    "stable",
)  # fmt: skip


def _deferred_since(locks: LockStatus) -> dict[str, float | None]:
    return {
        reason: seconds(max((row["since_us"] or 0 for row in locks["waiting"] if row["for"] == reason), default=0))
        for reason in REASONS
    }


# fmt: off
LOCKS: tuple[Metric[LockStatus], ...] = (
    Metric("dlm_state", "1 for the present state of the lock service.",
           lambda s: one_of(STATES, s["state"].replace(" ", "_")), ("state",)),
    Metric("dlm_draining", "1 after vsync drain.",
           lambda s: s["draining"] is not None),
    Metric("dlm_lease_remaining_seconds", "Time for which the node's locks are valid without further contact.",
           lambda s: s["lease_left_ms"] / 1000),
    Metric("dlm_locks", "Locks that the node's clients hold or wait for, without idle ones.",
           lambda s: s["handles"]),
    Metric("dlm_grants_total", "Grants to the node's clients. The reuse of a cached lock is not counted.",
           lambda s: s["grants"]),
    Metric("dlm_refusals_total", "Requests of the node's clients that ended without a grant.",
           lambda s: s["refusals"], ("reason",)),
    Metric("dlm_locks_lost_total", "Locks that ended although their client had not released them.",
           lambda s: s["lost"]),
    Metric("dlm_locks_broken_total", "Locks of the node's clients that dlm break has ended.",
           lambda s: s["broken"]),
    Metric("dlm_deferred_replies", "Replies that the node defers.",
           lambda s: s["deferred"]),
    Metric("dlm_deferral_seconds", "How long a reason to defer grants has lasted; 0 if it does not apply.",
           _deferred_since, ("reason",)),
    Metric("dlm_divergences_total", "Times that copies of the lock table differed.",
           lambda s: s["diverged"]),

    Metric("dlm_cluster_names", "Names in the lock table. The placement 'shared' counts common names.",
           lambda s: {"private": s["private"], "shared": s["shared"], "handover": s["handover"]}, ("placement",)),
    Metric("dlm_cluster_kept_locks", "Locks that would outlive their session, with the parked ones.",
           lambda s: s["kept"]),
    Metric("dlm_cluster_parked_locks", "Kept locks that wait for their program to come back.",
           lambda s: s["parked"]),
    Metric("dlm_cluster_lockspaces", "Lockspaces in the lock table.",
           lambda s: s["spaces"]),
    Metric("dlm_cluster_waiters", "Requests that wait for a lock.",
           lambda s: s["waiters"]),
    Metric("dlm_cluster_longest_wait_seconds", "Age of the oldest request that waits; 0 without one.",
           lambda s: seconds(s["longest_wait"]["waited_us"]) if s["longest_wait"] else 0),
    Metric("dlm_cluster_unfenced_nodes", "Failed nodes that still wait for STONITH.",
           lambda s: len({row["node"] for row in s["fences"]})),
    Metric("dlm_cluster_fencing_attempts", "Failed attempts to switch those nodes off.",
           lambda s: sum(row["attempts"] for row in s["fences"])),
)
# fmt: on
