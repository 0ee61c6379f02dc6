"""The options of a lockspace: when grants are answered, and what must happen first after a failure.

They are part of the replicated registry (``dlm.table.lockspaces``), so that all members defer the same answers.
They are given when a lockspace is created, or changed by an ordered message. The defaults come from
``[dlm.lockspace.NAME]`` in the configuration of the node that creates the lockspace. What that section sets also
wins at each start of all nodes. If the file names no answer, the cluster's setting ``locks.answer`` counts
(docs/lockspaces.md).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from dlm.protocol.arguments import (
    MAX_DELAY_MS,
    MAX_SPACE_NAME,
    MAX_VALUE_LIMIT,
    PERMISSIONS,
    VALUE_LIMIT,
    BadArgument,
)
from dlm.table.constants import MAX_SPACES
from vsync.config.table import Section
from vsync.types.settings import ANSWERS
from vsync.types.views import ClusterConfig

__all__ = [
    "ANSWERS", "DELAY", "FENCING", "MAX_DELAY_MS", "PLAIN", "RECOVERY", "SECTION", "Changes", "Configured",
    "Options", "Ownership", "given", "words",
]  # fmt: skip

FENCING, RECOVERY, DELAY = 1, 2, 4  #: what a failure can need, as bits
SECTION = "dlm"  #: of the configuration

Changes = tuple[bool | None, int | None, bool | None, bool | None]  #: of ``Options``; ``None``: no change


class Options(NamedTuple):
    """The options of one lockspace; they can be packed with msgpack."""

    stable: bool = False  #: a grant is answered only when all members have the message that decided it
    lock_delay_ms: int = 0  #: how long after a failure others get no answer for locks of that node
    fencing: bool = False  #: they get none before that node is fenced
    recovery: bool = False  #: they get none before an application has reported that it has recovered

    @property
    def needs(self) -> int:
        """What a failure needs, as bits."""
        return FENCING * self.fencing | RECOVERY * self.recovery | DELAY * bool(self.lock_delay_ms)

    @property
    def settles(self) -> bool:
        """True if a grant is answered only when all members have the message that decided it.

        The options for failures demand this too: others could not wait for a lock that only the failed node knew.
        """
        return self.stable or bool(self.needs)

    @property
    def keeps(self) -> bool:
        """True if locks may be kept. ``fencing`` and ``recovery`` promise that failed holders have ended."""
        return not (self.fencing or self.recovery)

    def changed(self, changes: Iterable[Any]) -> Options:
        """Return the options with the values of ``changes`` that are not ``None``."""
        given = zip(self._fields, changes, strict=True)
        return self._replace(**{key: new for key, new in given if new is not None})

    def row(self) -> dict[str, Any]:
        """Return the options for people and clients."""
        return {
            "answer": ANSWERS[self.settles],
            "lock_delay_ms": self.lock_delay_ms,
            "fencing": self.fencing,
            "recovery": self.recovery,
        }


PLAIN = Options()


def words(needs: int) -> str:
    """Return these bits as text."""
    named = ((FENCING, "fencing"), (RECOVERY, "recovery"), (DELAY, "lock_delay"))
    return ", ".join(word for bit, word in named if needs & bit)


def given(args: Mapping[str, Any]) -> Changes:
    """Return the options in a request as changes. Raise ``BadArgument`` if one is wrong."""
    answer, delay = args.get("answer"), args.get("lock_delay_ms")
    if answer is not None and answer not in ANSWERS:
        raise BadArgument(f"answer must be one of {', '.join(ANSWERS)}")
    if delay is not None and (type(delay) is not int or not 0 <= delay <= MAX_DELAY_MS):
        raise BadArgument(f"lock_delay_ms must be 0 .. {MAX_DELAY_MS}")
    switches = [args.get(key) for key in ("fencing", "recovery")]
    if any(switch is not None and type(switch) is not bool for switch in switches):
        raise BadArgument("the options fencing and recovery must be true or false")
    return None if answer is None else answer == "stable", delay, switches[0], switches[1]


class Ownership(NamedTuple):
    """What is fixed when a lockspace is created."""

    uid: int
    gid: int
    permissions: int
    value_limit: int

    def __str__(self) -> str:
        return "owner = {}, group = {}, mode = {:03o}, value_limit = {}".format(*self)


class Configured:
    """The configuration of lockspaces. Raises ``ConfigError`` that names the key."""

    def __init__(self, config: ClusterConfig) -> None:
        section = Section("", SECTION, config.sections.get(SECTION, {}))
        self.owners: dict[str, Ownership] = {}  #: of the lockspaces for which the file names one
        self._set: dict[str, Changes] = {}
        spaces = section.table("lockspace")
        for name, table in spaces.named():
            if not 1 <= len(name.encode()) <= MAX_SPACE_NAME or "\0" in name:
                spaces.fail(name, f"a lockspace name must have 1..{MAX_SPACE_NAME} bytes")
            if owner := _read_owner(name, table):
                self.owners[name] = owner
            _check(table)
            self._set[name] = given(table.values)
        if len(self.names) > MAX_SPACES:
            section.fail("lockspace", f"a cluster can have {MAX_SPACES} lockspaces, including default; remove some")
        section.know("fencing")  # dlm.node.failures.node_fencing reads it
        section.end()

    @property
    def names(self) -> list[str]:
        """The lockspaces whose options come from the file: ``default``, and those that it names."""
        return sorted({"default", *self._set})

    def options(self, space: str, answer: str = "delivery") -> Options:
        """Return the defaults of a lockspace. ``answer`` is the cluster's setting."""
        return Options(stable=answer == "stable").changed(self.changes(space))

    def changes(self, space: str) -> Changes:
        """Return the options that the file sets for a lockspace."""
        return self._set.get(space, (None, None, None, None))


def _read_owner(name: str, table: Section) -> Ownership | None:
    keys = "owner", "group", "mode", "value_limit"
    present = [key for key in keys if key in table.values]
    if not present:
        table.know(*keys)
        return None
    if name in ("default", "*"):
        table.fail(present[0], f"lockspace {name!r} cannot have an owner: choose another name")
    if "owner" not in present:
        table.fail(present[0], "needs an owner as well")
    mode = table.text("mode", f"{PERMISSIONS:o}" if "group" in present else "600")
    if not re.fullmatch("0?[0-7]{3}", mode):
        table.fail("mode", f'{mode!r} is not three octal digits, as in "660"')
    limit = table.integer("value_limit", 1, MAX_VALUE_LIMIT, default=VALUE_LIMIT)
    return Ownership(_id(table, "owner", "user"), _id(table, "group", "group"), int(mode, 8), limit)


def _id(table: Section, key: str, kind: str) -> int:
    """Read a user or group. ``dlm.plugin`` has put numbers in the place of the names that this host knows."""
    if isinstance(name := table.values.get(key), str):
        table.fail(key, f"this host has no {kind} {name!r}; write a numeric id without quotes")
    return table.integer(key, 0, (1 << 32) - 2, default=0)


def _check(table: Section) -> None:
    table.choice("answer", ANSWERS, ANSWERS[0])
    table.integer("lock_delay_ms", 0, MAX_DELAY_MS, default=0)
    table.yes_or_no("fencing")
    table.yes_or_no("recovery")
    table.end()
