"""The settings that all nodes of a cluster must share: its timers, its quorum, and when grants are answered.

Each node has them in its configuration file. When all nodes have come together, the cluster agrees on them and
stores them with its node list. From then on they count, whatever a single file says. ``vsync config set`` changes
them, and so does the same change in the files of all nodes (``vsync.quorum.counted_node_list``).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, field, fields, replace
from typing import Any

import msgpack

from vsync.helpers.text import quoted
from vsync.types.timing import Timing, default_keep, limits_ms

__all__ = [
    "ANSWER",
    "ANSWERS",
    "DEFAULT_ANSWER",
    "FILE_ANSWER",
    "FILE_KEEP",
    "FILE_SETTINGS",
    "KEEP",
    "POLICIES",
    "QuorumConfig",
    "Settings",
]

POLICIES = ("majority", "last_man_standing", "two_node", "none", "manual")
FILE_SETTINGS = 0x103  #: the key of a member's report among its announcements; tags of services are below 0x100
FILE_KEEP = 0x303  #: the key of the keep time in its file
FILE_ANSWER = 0x603  #: the key of ``locks.answer`` in its file
ANSWER = "locks.answer"
ANSWERS = ("delivery", "stable")
DEFAULT_ANSWER = "stable"
KEEP = "timing.keep_ms"


@dataclass(frozen=True, slots=True)
class QuorumConfig:
    """When a view is primary (``docs/quorum.md``). Raises ``ValueError`` for what cannot go together."""

    policy: str = "majority"  #: majority, last_man_standing, two_node, none, manual
    wait_for_all: bool = False  #: after a start no view is primary until all nodes were there together once
    auto_tie_breaker: bool = False  #: exactly half of the votes are enough with the node of the lowest id
    unsafe: bool = False  #: allow locks under two_node or none without STONITH of the other side

    @property
    def excludes(self) -> bool:
        """True if two parts of a cluster can never act at the same time, or the operator accepts it."""
        return self.unsafe or self.policy not in ("two_node", "none")

    def __post_init__(self) -> None:
        if self.policy not in POLICIES:
            raise ValueError(f"{self.policy!r} is not a quorum policy: it must be one of {', '.join(POLICIES)}")
        if self.auto_tie_breaker and self.policy in ("two_node", "none"):
            raise ValueError(f"auto_tie_breaker has no meaning with policy {self.policy}")
        if self.policy == "manual" and (self.auto_tie_breaker or self.wait_for_all):
            raise ValueError("auto_tie_breaker and wait_for_all have no meaning with policy manual")


_TIMERS = tuple(each.name for each in fields(Timing))
_RULES = tuple(each.name for each in fields(QuorumConfig))


@dataclass(frozen=True, slots=True)
class Settings:
    """What all nodes share. The configuration file has it in ``[timing]``, ``[quorum]`` and ``[locks]``.

    ``Settings()`` has the defaults of every kind of cluster.
    """

    timing: Timing = field(default_factory=Timing)
    quorum: QuorumConfig = field(default_factory=QuorumConfig)
    #: Of lockspaces that name none. Flight recordings have digests of ``repr``.
    answer: str = field(default=DEFAULT_ANSWER, repr=False)

    def __post_init__(self) -> None:
        if self.answer not in ANSWERS:
            raise ValueError(f"{ANSWER} must be {' or '.join(ANSWERS)}, not {self.answer!r}")

    @property
    def is_stable(self) -> bool:
        """True if the answer is ``stable``."""
        return self.answer == "stable"

    def by_key(self) -> dict[str, Any]:
        """Return the values as in the configuration file: ``{"timing.lease_ms": 2000, …}``."""
        timers = {f"timing.{name}_ms": _milliseconds(getattr(self.timing, name)) for name in _TIMERS}
        return timers | {f"quorum.{name}": getattr(self.quorum, name) for name in _RULES} | {ANSWER: self.answer}

    def changed(self, values: Mapping[str, Any]) -> Settings:
        """Return the settings with other values, by key. Raises ``ValueError``, which tells people why not."""
        known = self.by_key()
        for key, value in values.items():
            if key not in known:
                raise ValueError(f"there is no setting {quoted(key)}: vsync config show lists them")
            kind, wanted = _kind(key, known[key])
            if type(value) not in kind:
                raise ValueError(f"{key} must be {wanted}, not {value!r}")
            low, high = limits_ms(key.removeprefix("timing."))
            if key.startswith("timing.") and not low <= value <= high:
                raise ValueError(f"{key} must be between {low} and {high}, not {value!r}")
        known.update({key: value.lower() if isinstance(value, str) else value for key, value in values.items()})
        timers = {name: round(known[f"timing.{name}_ms"] * 1000) for name in _TIMERS}
        rules = {name: known[f"quorum.{name}"] for name in _RULES}
        return Settings(Timing(**timers), QuorumConfig(**rules), known[ANSWER])

    def differences(self, other: Settings) -> dict[str, tuple[Any, Any]]:
        """Return the keys whose values differ: the value here, and there."""
        theirs = other.by_key()
        return {key: (value, theirs[key]) for key, value in self.by_key().items() if value != theirs[key]}

    @property
    def row(self) -> tuple[Any, ...]:
        """The settings as they are sent and stored. A keep time of 0 and the answer ``delivery`` are omitted."""
        row = astuple(self.timing)[: None if self.timing.keep else -1], astuple(self.quorum)
        return (*row, self.answer) if self.is_stable else row

    @classmethod
    def of_row(cls, row: Any) -> Settings:
        """Reverse ``row``. Raises an exception for anything else."""
        timing, quorum, *answer = row
        if not all(type(us) is int for us in timing) or len(timing) not in (len(_TIMERS) - 1, len(_TIMERS)):
            raise ValueError(f"{timing!r} are no timers")
        if [type(value) for value in quorum] != [str, bool, bool, bool]:
            raise ValueError(f"{quorum!r} are no rules of a quorum")
        timers = {"keep": 0} | dict(zip(_TIMERS, timing, strict=False))
        return cls(Timing(**timers), QuorumConfig(*quorum), *(answer or ["delivery"]))

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb(self.row)
        return packed

    def with_keep(self, keep: int) -> Settings:
        """Return the settings with another keep time, in µs."""
        return replace(self, timing=replace(self.timing, keep=keep))

    def defaults(self) -> dict[str, Any]:
        """Return, by key, the keep time and the answer that a configuration with this lease has by default."""
        return {KEEP: _milliseconds(default_keep(self.timing.lease)), ANSWER: DEFAULT_ANSWER}

    def reports(self) -> dict[int, bytes]:
        """Return the announcements of a member whose file has these settings."""
        return {
            FILE_SETTINGS: replace(self.with_keep(0), answer="delivery").encode(),
            FILE_KEEP: self.timing.keep.to_bytes(4, "big"),
            FILE_ANSWER: bytes([self.is_stable]),
        }

    @classmethod
    def decode(cls, data: bytes) -> Settings | None:
        """Reverse ``encode``. Return ``None`` for anything else."""
        try:
            return cls.of_row(msgpack.unpackb(data))
        except Exception:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
            return None


def _milliseconds(us: int) -> int | float:
    return us // 1000 if us % 1000 == 0 else us / 1000


def _kind(key: str, value: Any) -> tuple[tuple[type, ...], str]:
    if key.endswith("_ms"):
        return (int, float), "a number of milliseconds"
    return ((bool,), "true or false") if type(value) is bool else ((str,), "a string")
