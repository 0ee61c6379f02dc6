"""The metrics of the lock service: from its part of the status, and from the records of jobs."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

from dlm.types.recipe_names import last_run
from dlm.types.status import LockStatus, NameRow, lock_status
from vsync.errors import RequestFailed, VsyncError
from vsync.ipc.channel import Channel
from vsync.ipc.socket_channel import connect
from vsync.monitoring.extension import Scrape
from vsync.monitoring.metrics import status_reader
from vsync.monitoring.metrics.metric import Metric, one_of, seconds
from vsync.types.status.node import Status

STATES = ("running", "no_quorum", "catching_up", "joining")
REASONS = (
    "quorum", "catch-up", "transfer", "lease", "leaving", "draining", "horizon", "fencing", "recovery", "delay",
    "disks", "stable",
)  # fmt: skip


def scraper(url: str | None, space: str, jobs: Sequence[str]) -> Scrape:
    """Return the function that yields the metrics for a status, each group with what it reads."""
    records = JobReader(url, space, jobs)

    def scrape(status: Status) -> Iterator[tuple[Sequence[Metric[Any]], object]]:
        if (locks := lock_status(status)) is not None:
            yield LOCKS, locks
            if locks["state"] == "running":  # otherwise its table may lack the records
                yield JOBS, records.read()

    return scrape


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


# -- jobs ------------------------------------------------------------------------------------------------------
# The last success of periodic jobs. The operator names the jobs, which limits the requests and the series.

Successes = dict[tuple[str, str], float]  #: Unix times, by lockspace and name

# fmt: off
JOBS: tuple[Metric[Successes], ...] = (
    Metric("dlm_cluster_job_last_success_timestamp_seconds",
           "When the last successful run of a job named with --job started, or 0 if no success is recorded.",
           lambda successes: successes, ("space", "name")),
)
# fmt: on


class JobReader:
    """Reads the records of some jobs, at most once a second however many threads want them."""

    def __init__(self, url: str | None, space: str, names: Sequence[str]) -> None:
        self._url, self._space, self._names = url, space, names
        self._mutex = threading.Lock()
        self._last: Successes = {}
        self._until = 0.0

    def read(self) -> Successes:
        """Return the times. There are none if the daemon does not reply or denies access to the lockspace."""
        with self._mutex:
            if self._names and time.monotonic() >= self._until:
                self._last = {}
                with (
                    contextlib.suppress(VsyncError, OSError),
                    contextlib.closing(connect(self._url, "vsync metrics")) as channel,
                ):
                    self._last = {(self._space, name): self._success(channel, name) for name in self._names}
                self._until = time.monotonic() + status_reader.KEEP_S
            return self._last

    def _success(self, channel: Channel, name: str) -> float:
        """Every node has the record of a job, so no other node is asked."""
        args = {"space": self._space, "name": name.encode(), "local": True}
        try:
            row: NameRow = channel.call("dlm", "show", args, status_reader.TIMEOUT_S)
        except RequestFailed as error:
            if error.code not in ("unknown", "no_space"):
                raise
            return 0
        run = last_run(row)
        return run.started.timestamp() if run and run.has_succeeded else 0
