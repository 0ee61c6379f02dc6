"""Checks of what services report: files that differ, and what grants wait for.

Any service may have ``findings`` in its status: rows with ``level``, ``cause``, and perhaps ``code``,
``check``, ``remedy`` and ``command``. Without them its ``notice`` is a warning.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, cast

from vsync.helpers.text import setting
from vsync.monitoring.health.finding import (
    CHECKS,
    Details,
    Diagnosis,
    Level,
    names,
    warning,
)
from vsync.monitoring.health.remedies import CODES
from vsync.types.status.node import LockSummary, NodeListStatus, ServiceFinding, Status, WaitReason

#: By what grants wait for: check, level, and the seconds for which that is normal. The rest ends by itself.
_WAITS = {
    "fencing": ("fencing", Level.CRITICAL, 0),
    "recovery": ("recovery", Level.CRITICAL, 0),
    "lease": ("ring", Level.CRITICAL, 2),
    "disks": ("disk", Level.CRITICAL, 2),
    "catch-up": ("locks", Level.WARNING, 5),
    "transfer": ("locks", Level.WARNING, 5),
    "draining": ("locks", Level.WARNING, 0),
    "delay": ("locks", Level.WARNING, 5),
    "leaving": ("locks", Level.WARNING, 0),
}


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    if "nodes" in status["services"]:
        yield from _files(status, status["services"]["nodes"])
    # Any service may use these keys of the lock service.
    for name, service in cast("dict[str, LockSummary]", status["services"]).items():
        if name != "group":  # its keys are users' names
            yield from _reported(service)
            yield from _waiting(status, service)


def _files(status: Status, nodes: NodeListStatus) -> Iterator[Diagnosis]:
    """A node that is outside the node list has a finding about its quorum."""
    if nodes.get("remedy") and not nodes.get("outside"):
        problem = nodes.get("problem")
        cause, hint = (problem["cause"], problem["hint"]) if problem else (nodes["remedy"], "see vsync nodes")
        yield warning("configuration", "nodes_differ", cause, hint=hint)
    alike: dict[tuple[str, str, str], list[int]] = {}
    for row in nodes.get("settings", ()):
        alike.setdefault((row["key"], setting(row["file"]), setting(row["in_force"])), []).append(row["id"])
    for (key, file, in_force), ids in alike.items():
        cause = f"the configuration file of {names(status, ids)} gives {key} = {file}, but {in_force} is in effect"
        yield warning("configuration", "setting_differs", cause, names(status, ids[:1]), setting=f"{key}={file}")


def _reported(service: LockSummary) -> Iterator[Diagnosis]:
    rows: list[ServiceFinding] = _rows(service.get("findings"), "level", "cause")
    for row in rows:
        level = Level.CRITICAL if row["level"] == "critical" else Level.WARNING
        about = row["check"] if row.get("check") in CHECKS else "locks"
        code = row.get("code", "service_notice")
        if not isinstance(code, str) or code in CODES:  # the remedies of those need details that a service lacks
            code = "service_notice"
        details: Details = {"hint": row.get("remedy"), "command": row.get("command")}
        yield Diagnosis(level, about, code, row["cause"], (), details)
    if "findings" not in service and isinstance(notice := service.get("notice"), str) and notice:
        yield warning("configuration", "service_notice", notice)


def _waiting(status: Status, service: LockSummary) -> Iterator[Diagnosis]:
    rows: list[WaitReason] = _rows(service.get("waiting"), "for", "since_us", "text", "remedy")
    for row in rows:
        if row["for"] in _WAITS:
            about, level, normal_s = _WAITS[row["for"]]
            if (row["since_us"] or 0) >= normal_s * 1_000_000:
                code = f"waits_for_{row['for'].replace('-', '_')}"
                nodes = (names(status, [node]),) if (node := row.get("node")) else ()
                yield Diagnosis(level, about, code, row["text"], nodes, {"hint": row["remedy"]})


def _rows(rows: object, *fields: str) -> list[Any]:
    """A service of another package may use the key for something else."""
    if not isinstance(rows, list | tuple):
        return []
    return [row for row in rows if isinstance(row, Mapping) and set(fields) <= row.keys()]
