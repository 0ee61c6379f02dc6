"""Checks of what services report: files that differ, and what grants wait for.

Any service may have ``findings`` in its status: rows with ``level``, ``cause``, and perhaps ``code``,
``check``, ``remedy`` and ``command``. Without them its ``notice`` is a warning.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, cast

from dlm.types.status import Blocker, LockStatus, ServiceFinding, WaitReason
from vsync.helpers.text import as_word, break_command, dlm_command, duration, process_text, setting, shell_words
from vsync.monitoring.health.finding import (
    CHECKS,
    Details,
    Diagnosis,
    Finding,
    Level,
    is_primary,
    names,
    warning,
)
from vsync.monitoring.health.remedies import CODES, with_remedy
from vsync.monitoring.health.steps import Site
from vsync.types.status.node import NodeListStatus, Status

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
    for name, service in cast("dict[str, LockStatus]", status["services"]).items():
        if name != "group":  # its keys are users' names
            yield from _reported(service)
            yield from _waiting(status, service)


def longest_wait(status: Status, limit_us: float | None = None, site: Site | None = None) -> Finding | None:
    """Return the request that has waited longest, if that is a second or more, or above the limit.

    Only above the limit is it a warning that advises a kill, because some programs hold a lock for hours. Standby
    candidates of elections do not count.
    """
    locks = status["services"].get("dlm")
    wait = locks["longest_blocked"] if locks else None
    if not wait or wait["waited_us"] < min(limit_us or 1_000_000, 1_000_000):
        return None
    level = Level.WARNING if limit_us is not None and wait["waited_us"] > limit_us else Level.OK
    waited = f"a request has waited {duration(wait['waited_us'])}"
    holder = next((row for row in wait.get("by", ()) if row["how"] == "holds"), None)
    if semaphore := wait.get("recipe"):
        holders = list(dict.fromkeys(_process(status, row) for row in semaphore["holders"]))
        holders += [f"{semaphore['others']} more"] if semaphore["others"] else []
        cause = f"{waited} for a permit of the semaphore {as_word(semaphore['name'])}"
        cause += f", whose permits are held by {', '.join(holders)}" if holders else ""
        details = Details(command=dlm_command("show", semaphore["name"]), hint="to see who holds the permits")
    elif holder is None:
        cause = f"{waited} in lockspace {as_word(wait['space'])}"
        command = f"dlm ls --waiting --space {shell_words(wait['space'])}"
        details = Details(command=command, hint="to see what blocks the request")
    elif wait.get("job"):  # its standbys wait by design, for as long as the job runs
        cause = f"{waited} for the periodic job {as_word(wait['name'])}, held by {_process(status, holder)}"
        details = Details(command=dlm_command("show", wait["name"]), hint="to see how long the job has run")
    else:
        cause = f"{waited} for {as_word(wait['name'])}, held by {_process(status, holder)}"
        if level is Level.OK:  # the node cannot tell a standby from a blocked program, but the operator's limit can
            details = Details(command=dlm_command("show", wait["name"]), hint="to see how long it has been held")
        else:
            details = Details(command=break_command(wait["name"], holder["fence"]), holder=_kind_of(holder))
    if not is_primary(status):  # the holder may have released the lock long ago, and nothing can be broken here
        details = Details()
    return with_remedy(Diagnosis(level, "locks", "long_wait", cause, (), details), site or Site.of(status))


def _kind_of(holder: Blocker) -> str:
    if not holder["node"]:
        return "parked"
    return "orphan" if holder["orphan"] else "local" if holder["pid"] else "remote"


def _process(status: Status, holder: Blocker) -> str:
    place = f"{'on' if holder['pid'] else 'via'} {names(status, [holder['node']])}"
    return f"{process_text(holder['pid'], holder['program'])} {place if holder['node'] else 'with a parked lock'}"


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


def _reported(service: LockStatus) -> Iterator[Diagnosis]:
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


def _waiting(status: Status, service: LockStatus) -> Iterator[Diagnosis]:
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
