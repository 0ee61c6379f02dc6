"""Replicas that lag, and lost states. A busy replica is always a little behind, so it takes two surveys."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from operator import itemgetter

from vsync.monitoring.health.finding import Diagnosis, names, warning
from vsync.types.status.node import Status
from vsync.types.status.replicas import ReplicaRow

SHOWN = 5  #: findings of one kind; ``vsync groups`` lists all replicas
_KEY = itemgetter("group", "node", "session")


def is_suspect(row: ReplicaRow) -> bool:
    """True if a second survey may lead to a finding about this replica."""
    return bool(row["behind"] or row["awaited"]) or row["state"] in ("no answer", "lost")


def check(status: Status, before: Sequence[ReplicaRow], after: Sequence[ReplicaRow]) -> Iterator[Diagnosis]:
    """Yield what has lasted from one survey to the next. A program with many replicas must not flood the output."""
    counts = Counter[str]()
    for finding in _findings(status, before, after):
        counts[finding.code] += 1
        if counts[finding.code] <= SHOWN:
            yield finding


def _findings(status: Status, before: Sequence[ReplicaRow], after: Sequence[ReplicaRow]) -> Iterator[Diagnosis]:
    suspects = {_KEY(row): row for row in before if is_suspect(row)}
    without_state: dict[str, ReplicaRow] = {}
    for row in after:
        if (earlier := suspects.get(_KEY(row))) is None:
            continue
        node = names(status, [row["node"]])
        who = f"the replica of {row['group']!r} in {row['name']} (pid {row['pid']}) on {node}"
        if row["state"] == "lost" or row["awaited"]:
            without_state.setdefault(row["group"], row)
        elif row["state"] == earlier["state"] == "no answer":
            yield warning("replicas", "replica_silent", f"{who} does not answer", node)
        elif _still_lags(earlier, row):
            entries = "1 log entry" if row["behind"] == 1 else f"{row['behind']} log entries"
            yield warning("replicas", "replica_lags", f"{who} is {entries} behind", node)
    for group, row in without_state.items():
        if awaited := row["awaited"]:  # only the library of 0.6.0 waits for other members
            cause = f"no replica with the newest state of {group!r} is present"
            yield warning("replicas", "replica_awaited", f"{cause}; one may be on {', '.join(awaited)}", *awaited)
        else:
            yield warning("replicas", "replicas_lost", f"programs cannot use {group!r}, which may lack writes")


def _still_lags(earlier: ReplicaRow, row: ReplicaRow) -> bool:
    """True if it lacks writes that it lacked in the first survey. A newcomer that is loading does not count."""
    if earlier["applied"] is None or row["applied"] is None or not row["generation"] or not row["behind"]:
        return False
    return row["applied"] < earlier["applied"] + (earlier["behind"] or 0)
