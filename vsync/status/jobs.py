"""How to recognize a periodic job among the locks, and how to read its record (``dlm.types.periods``)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple

from vsync.status.recipes import ANCHOR_SESSION
from vsync.status.rows import NameRow

MAX_NAME = 300  #: bytes, as for any lock
JOB, COUNTER, GROUP = "periodic job", "counter", "tooz group"
_RECORD = re.compile(rb"ran ([-\d]{10}T[:.\d]{15}Z)( \(unfinished\))?")


class Run(NamedTuple):
    """The run that a job has recorded."""

    started: datetime  #: by the clock of the host that ran the job
    has_succeeded: bool  #: an at-most-once job records its run before it starts


def is_pin(lock: Mapping[str, Any]) -> bool:
    """True for a pin or an anchor, which keep a value block. A parked lock has no node either, but a fence."""
    return (lock["node"], lock.get("mode"), lock.get("fence")) == (0, "NL", 0)


def pinned_for(row: NameRow) -> str | None:
    """Return what uses this name, if it is pinned."""
    pins = [lock for lock in row["holders"] or () if is_pin(lock) and lock.get("session") != ANCHOR_SESSION]
    return stored_for(row["name"]) if pins else None


def stored_for(name: bytes, value: bytes | None = None) -> str:
    """Return what uses a pinned name. It decides as in ``pins.Purpose``, unless ``value`` is a job's record."""
    if _RECORD.match(value or b""):
        return JOB
    return GROUP if name.startswith(b"tooz/group/") else COUNTER if name.endswith(b"/counter") else JOB


def last_run(row: NameRow) -> Run | None:
    """Return the recorded run. Any program can overwrite the value block, so it may contain something else."""
    found = _RECORD.match(row.get("value") or b"")
    try:
        return Run(datetime.fromisoformat(found[1].decode()), not found[2]) if found else None
    except ValueError:
        return None
