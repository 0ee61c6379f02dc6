"""What programs are shown of the past of a name: its events, and who held it at a position."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from dlm.types.locks import Holder, Mode
from dlm.types.names import NO_NAMES
from dlm.types.rows import Row

__all__ = ["HeldAt", "LockEvent", "NameHistory"]

_OF_NAMES = ("private", "handover", "shared", "free")


@dataclass(frozen=True, slots=True)
class LockEvent(Row):
    """One event in the history of a name.

    ``what`` happened to a lock: ``granted``, ``converted``, ``waiting``, ``refused``, ``cancelled``, ``released``,
    ``lost`` (its node has left), ``orphaned`` or ``broken``. ``code`` is the reason, or who broke it.
    A lock may be ``kept``, and become ``ordinary`` again. A kept one has ``moved`` from its place, and in the next
    event it is ``parked`` at node 0 or ``resumed``.

    ``before`` and ``mode`` are the modes that it held before and after the event. Or ``what`` is the new state of
    the name itself: ``private``, ``handover``, ``shared`` (the value for a common name) or ``free``; then
    ``node`` is its owner, if it has one.

    ``position`` is that of the ordered message or view that caused the event, the same on all nodes. With ``own``
    this node decided alone, some time after that position. ``ago_s`` is in seconds, by the clock of the node that
    was asked.
    """

    position: int
    own: bool
    ago_s: float
    space: str
    name: bytes
    what: str
    node: int
    session: int
    handle: int
    pid: int
    program: str
    mode: Mode | None
    asked: Mode | None
    before: Mode | None
    fence: int
    code: str
    holders: tuple[Holder, ...] | None

    _keys: ClassVar[Mapping[str, str]] = {"handle": "h", "ago_s": "ago_us"}

    @classmethod
    def from_row(cls, row: Mapping[str, Any], now_us: int = 0) -> LockEvent:
        """Make one from a row of the node's reply to ``history``; ``now_us`` is the node's clock then."""
        return cls.read({**row, "ago_us": now_us - row["at_us"], "fence": row["fence"] or row["before_fence"]})

    @property
    def of_name(self) -> bool:
        """True if the event is about the name itself, not about one of its locks."""
        return self.what in _OF_NAMES

    @property
    def remark(self) -> str:
        """What the other columns of ``dlm history`` do not say."""
        return self.remark_with(NO_NAMES)

    def remark_with(self, nodes: Mapping[int, str]) -> str:
        """The same with the names of nodes, which ``nodes`` has by their ids."""
        if self.of_name:
            if self.holders is None:
                return "contents not known here"
            return " ".join(f"{one.text(nodes)}:{one.mode.name}" for one in self.holders if one.mode is not None)
        if self.what == "converted" and self.before is not None:
            return f"from {self.before.name}{f', {self.code}' if self.code else ''}"
        return self.code


@dataclass(frozen=True, slots=True)
class NameHistory(Row):
    """The events of a name that one node remembers, oldest first; iterates over them.

    ``position`` is that of the lock table now. The node remembers nothing before position ``since``, and nothing
    that it decided alone before ``own_since``.
    """

    position: int
    since: int
    own_since: int
    events: tuple[LockEvent, ...]

    @classmethod
    def from_answer(cls, answer: Mapping[str, Any]) -> NameHistory:
        """Make one from the node's reply to ``history``."""
        events = [LockEvent.from_row(row, answer["now_us"]) for row in answer["events"]]
        return cls.read({**answer, "events": events})

    def __iter__(self) -> Iterator[LockEvent]:
        return iter(self.events)

    def __len__(self) -> int:
        return len(self.events)


@dataclass(frozen=True, slots=True)
class HeldAt(Row):
    """Who held a name after the event at ``position`` and before the next one.

    ``state``: ``free``, ``private``, ``handover`` or ``shared`` (the value for a common name). ``holders`` is
    ``None`` if only another node knew them then, or if this node does not remember them.
    """

    position: int
    state: str
    owner: int | None
    holders: tuple[Holder, ...] | None

    @classmethod
    def from_answer(cls, answer: Mapping[str, Any]) -> HeldAt:
        """Make one from the node's reply to ``held_at``."""
        return cls.read(answer)
