"""The options of a lockspace: when grants are answered, and what must happen first after a failure.

They are part of the replicated registry (``dlm.table.lockspaces``), so that all members defer the same answers.
They are given when a lockspace is created, or changed by an ordered message. The defaults come from
``[dlm.lockspace.NAME]`` in the configuration: of the node that creates the lockspace, and for ``default`` of the
lowest member when a table begins empty (docs/lockspaces.md).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from dlm.arguments import MAX_SPACE_NAME, BadArgument
from vsync.config.table import Section
from vsync.types import ClusterConfig

__all__ = [
    "ANSWERS", "DELAY", "FENCING", "MAX_DELAY_MS", "PLAIN", "RECOVERY", "SECTION", "Changes", "Configured",
    "Options", "given", "words",
]  # fmt: skip

FENCING, RECOVERY, DELAY = 1, 2, 4  #: what a failure can need, as bits
ANSWERS = ("delivery", "stable")
MAX_DELAY_MS = 3_600_000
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
        raise BadArgument("fencing and recovery must be true or false")
    return None if answer is None else answer == "stable", delay, switches[0], switches[1]


class Configured:
    """The configuration of lockspaces. Raises ``ConfigError`` that names the key."""

    def __init__(self, config: ClusterConfig) -> None:
        section = Section("", SECTION, config.sections.get(SECTION, {}))
        self._by_name: dict[str, Options] = {}
        spaces = section.table("lockspace")
        for name, table in spaces.named():
            if not 1 <= len(name.encode()) <= MAX_SPACE_NAME or "\0" in name:
                spaces.fail(name, f"a lockspace's name has 1..{MAX_SPACE_NAME} bytes")
            self._by_name[name] = _read(table)
        section.know("fencing")  # dlm.node.fencing reads it
        section.end()

    @property
    def names(self) -> list[str]:
        """The lockspaces whose options come from the file: ``default``, and those that it names."""
        return sorted({"default", *self._by_name})

    def options(self, space: str) -> Options:
        """Return the defaults of a lockspace."""
        return self._by_name.get(space, PLAIN)


def _read(table: Section) -> Options:
    answer = table.choice("answer", ANSWERS, ANSWERS[0])
    delay = table.integer("lock_delay_ms", 0, MAX_DELAY_MS, default=0)
    options = Options(answer == "stable", delay, table.yes_or_no("fencing"), table.yes_or_no("recovery"))
    table.end()
    return options
