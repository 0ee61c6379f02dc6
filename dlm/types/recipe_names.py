"""How to recognize recipes among the locks, so that tools can speak of permits, leaders and jobs.

The leader of an election holds ``NAME/leader``. The holders of a semaphore hold ``NAME/permits/0`` and so on. Its
waiters queue for the *gate* ``NAME/permits``, whose exclusive holder, if any, is only the first waiter.
A program may give such names to plain locks, too. A name therefore counts only if its value block fits as well,
or for a registry and for shards, if its locks have labels.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from dlm.protocol.permits import SEMAPHORE_MARK
from dlm.types.names import name_text
from vsync.helpers.cpython import sha256

if TYPE_CHECKING:
    from dlm.types.status import NameRow, Wait

ELECTION, SEMAPHORE, REGISTRY, SHARDS = "election", "semaphore", "registry", "shards"
SUFFIXES = {ELECTION: b"/leader", SEMAPHORE: b"/permits"}
#: The registrations of a registry hold ``NAME/registry``. Those of the workers that share shards hold
#: ``NAME/shards``, and shard 0 is the permit ``NAME/shards/permits/0``.
REGISTRY_SUFFIX, SHARDS_SUFFIX = b"/registry", b"/shards"
SHARDS_GATE = SHARDS_SUFFIX + SUFFIXES[SEMAPHORE]
_MAX_GROUP = 128  #: bytes in the name of a process group
#: Of the NL lock that keeps a gate while a permit is taken. It has no node, and is above the session of a pin.
ANCHOR_SESSION = 1 << 34
_ANNOUNCEMENT_SIZE = 20  #: the bytes of term, node and session that a leader writes before its identity
_WANTED = {ELECTION: "leadership", SEMAPHORE: "permit"}
_PERMIT = re.compile(rb"(.*/permits)/(?:0|[1-9][0-9]{0,3})", re.DOTALL)
JOB, COUNTER, GROUP = "periodic job", "counter", "tooz group"
_RECORD = re.compile(rb"ran ([-\d]{10}T[:.\d]{15}Z)( \(unfinished\))?")


def recipe_of(name: bytes, value: bytes | None, fences: Iterable[int]) -> tuple[str, bytes] | None:
    """Return the kind and the name of the recipe whose waiters queue for this lock. ``fences``: of its locks."""
    if not value:
        return None
    if name.endswith(SUFFIXES[SEMAPHORE]) and value.startswith(SEMAPHORE_MARK):
        return SEMAPHORE, name.removesuffix(SUFFIXES[SEMAPHORE])
    term = int.from_bytes(value[:8], "big") if len(value) >= _ANNOUNCEMENT_SIZE else 0
    if name.endswith(SUFFIXES[ELECTION]) and term and term in fences:
        return ELECTION, name.removesuffix(SUFFIXES[ELECTION])
    return None


def gate_of(name: bytes) -> bytes | None:
    """Return the name of the gate, if ``name`` has the form of a permit."""
    found = _PERMIT.fullmatch(name)
    return found[1] if found else None


def permit_number(name: bytes) -> int | None:
    """Return the number, if ``name`` has the form of a permit or a shard."""
    return int(name.rpartition(b"/")[2]) if gate_of(name) else None


def labelled_recipe(name: bytes, labels: Iterable[str]) -> tuple[str, bytes] | None:
    """Return the kind and the name of the registry or the shards that use this name. ``labels``: of its locks."""
    plain = gate_of(name) or name
    for kind, suffix in (REGISTRY, REGISTRY_SUFFIX), (SHARDS, SHARDS_SUFFIX), (SHARDS, SHARDS_GATE):
        if plain.endswith(suffix) and any(labels):
            return kind, plain.removesuffix(suffix)
    return None


def group_of(space: str, kind: str, name: bytes) -> str:
    """Return the process group in which release 0.7.0 wakes a recipe's observers. A long name becomes a digest."""
    text = f"dlm:{space}:{kind}:{name_text(name)}"
    return text if len(text.encode()) <= _MAX_GROUP else f"dlm:{sha256(text.encode()).hexdigest()}"


def is_standby(wait: Wait) -> bool:
    """True for a candidate of an election. It waits by design, so it is not blocked."""
    return "recipe" in wait and wait["recipe"]["kind"] == ELECTION


def in_recipe_terms(waits: Iterable[Wait]) -> list[Wait]:
    """Return the rows for people. A wait in a recipe gets the recipe's name, and its real holders as blockers.

    The first waiter of a semaphore has a request for each permit. Only one of them is returned.
    """
    rows: list[Wait] = []
    gates: set[tuple[str, bytes]] = set()
    for row in waits:
        if "recipe" not in row:
            rows.append(row)
            continue
        recipe, gate = row["recipe"], gate_of(row["name"])
        if gate is not None:
            if (row["space"], gate) in gates:
                continue
            gates.add((row["space"], gate))
        name = (gate or row["name"]).removesuffix(SUFFIXES[recipe["kind"]])
        asked = _WANTED[recipe["kind"]]
        if "shards" in row:
            name, asked = name.removesuffix(SHARDS_SUFFIX), "shard"
        rows.append({**row, "name": name, "asked": asked, "by": recipe["holders"], "others": recipe["others"]})
    return rows


# -- periodic jobs and other pinned names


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
