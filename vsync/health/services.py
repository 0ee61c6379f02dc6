"""Checks of what services report: files that differ, and what grants wait for.

Any service may have ``findings`` in its status: rows with ``level``, ``cause``, and perhaps ``remedy`` and
``check``. Without them its ``notice`` is a warning.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, cast

from vsync.health.finding import CHECKS, LOG, Finding, Level, advice, names, warning
from vsync.helpers.text import as_word, duration, setting, shell_words
from vsync.status.locks import LockStatus, ServiceFinding
from vsync.status.node import NodeListStatus, Status
from vsync.status.rows import WaitReason

__all__ = ["check", "longest_wait"]

#: By what grants wait for: check, level, and the seconds for which that is normal. The rest ends by itself.
_WAITS = {
    "fencing": ("fencing", Level.CRITICAL, 0),
    "recovery": ("recovery", Level.CRITICAL, 0),
    "lease": ("ring", Level.CRITICAL, 2),
    "catch-up": ("locks", Level.WARNING, 5),
    "transfer": ("locks", Level.WARNING, 5),
    "draining": ("locks", Level.WARNING, 0),
    "delay": ("locks", Level.WARNING, 5),
    "leaving": ("locks", Level.WARNING, 0),
}
_READ_LOG = f"read the log ({LOG})"


def check(status: Status) -> Iterator[Finding]:
    """Return the findings."""
    if "nodes" in status["services"]:
        yield from _files(status, status["services"]["nodes"])
    # Any service may use these keys of the lock service.
    for name, service in cast("dict[str, LockStatus]", status["services"]).items():
        if name != "group":  # its keys are users' names
            yield from _reported(service)
            yield from _waiting(service)


def longest_wait(status: Status, limit_us: float | None = None) -> Finding | None:
    """Return the request that has waited longest, if that is a second or more, or above the limit.

    It is a warning only above the limit: the candidate of an election waits for months, and all is well.
    """
    wait = status["services"].get("dlm", {}).get("longest_wait")
    if not wait or wait["waited_us"] < min(limit_us or 1_000_000, 1_000_000):
        return None
    level = Level.WARNING if limit_us is not None and wait["waited_us"] > limit_us else Level.OK
    waited = f"a request has waited {duration(wait['waited_us'])}"
    holder = next((row for row in wait.get("by", ()) if row["how"] == "holds"), None)
    if holder is None:
        remedy = f"dlm ls --waiting --space {shell_words(wait['space'])} shows for whom"
        return Finding(level, "locks", f"{waited} in lockspace {as_word(wait['space'])}", remedy)
    place = f"on {names(status, [holder['node']])}" if holder["node"] else "with a parked lock"
    who = f"process {holder['pid']} ({holder['program']}) {place}"
    remedy = f"if that process is stuck, end it, or take its lock: dlm break {shell_words(wait['name'])}"
    return Finding(level, "locks", f"{waited} for {as_word(wait['name'])}, held by {who}", remedy)


def _files(status: Status, nodes: NodeListStatus) -> Iterator[Finding]:
    if nodes.get("remedy") and nodes["remedy"] != status["quorum"]["why"]:
        yield warning("configuration", *advice(nodes["remedy"], "see vsync nodes"))
    alike: dict[tuple[str, str, str], list[int]] = {}
    for row in nodes.get("settings", ()):
        alike.setdefault((row["key"], setting(row["file"]), setting(row["in_force"])), []).append(row["id"])
    for (key, file, in_force), ids in alike.items():
        cause = f"the file of {names(status, ids)} says {key} = {file}, but {in_force} is in force"
        remedy = f"correct the file and restart vsyncd there; or, for all nodes: vsync config set {key}={file}"
        yield warning("configuration", cause, remedy)


def _reported(service: LockStatus) -> Iterator[Finding]:
    rows: list[ServiceFinding] = _rows(service.get("findings"), "level", "cause")
    for row in rows:
        level = Level.CRITICAL if row["level"] == "critical" else Level.WARNING
        cause, remedy = (row["cause"], row["remedy"]) if row.get("remedy") else advice(row["cause"], _READ_LOG)
        yield Finding(level, row["check"] if row.get("check") in CHECKS else "locks", cause, remedy)
    if "findings" not in service and isinstance(notice := service.get("notice"), str) and notice:
        yield warning("configuration", *advice(notice, _READ_LOG))


def _waiting(service: LockStatus) -> Iterator[Finding]:
    rows: list[WaitReason] = _rows(service.get("waiting"), "for", "since_us", "text", "remedy")
    for row in rows:
        if row["for"] in _WAITS:
            about, level, normal_s = _WAITS[row["for"]]
            if (row["since_us"] or 0) >= normal_s * 1_000_000:
                yield Finding(level, about, row["text"], row["remedy"])


def _rows(rows: object, *fields: str) -> list[Any]:
    """A service of another package may use the key for something else."""
    if not isinstance(rows, list | tuple):
        return []
    return [row for row in rows if isinstance(row, Mapping) and set(fields) <= row.keys()]
