"""What programs are shown of the past of a name: its events, and who held it at a position."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

from dlm.types.locks import Holder, Mode
from dlm.types.names import NO_NAMES
from dlm.types.rows import Row, frozen_row

_OF_NAMES = ("private", "handover", "shared", "free")


@frozen_row
class LockEvent(Row):
    """One event in the history of a name.

    For an event about a lock, ``what`` is ``granted``, ``converted``, ``waiting``, ``refused``, ``cancelled``,
    ``released``, ``lost`` (the lock's node left the cluster), ``orphaned``, ``broken`` or ``expired`` (it reached
    its ``max_hold``, which only its own node records).

    ``served`` means that a request has left the queue of a semaphore, because it has got a permit.

    ``kept`` means that the lock became a kept lock, which outlives its session, and ``ordinary`` means that it
    stopped being one. ``moved`` means that a kept lock left its previous place. The next event is then ``parked``
    (at node 0) or ``resumed``.

    For an event about the name itself, ``what`` is the name's new state: ``free``, or one of the states described
    in :attr:`dlm.LockInfo.state`.
    """

    #: The position, in the cluster-wide order, of the message or view that caused the event. It is the same on all
    #: nodes.
    position: int
    own: bool  #: Whether the queried node made this decision locally, some time after ``position``.
    ago_s: float  #: How many seconds ago the event occurred, by the clock of the queried node.
    space: str  #: The lockspace of the name.
    name: bytes  #: The name that the event concerns.
    what: str  #: The kind of event. See :class:`~dlm.LockEvent` for the values.
    node: int  #: The ID of the lock's node. For an event about the name, the node that owns the name, if any.
    session: int  #: The number of the lock owner's session on that node.
    handle: int  #: The ID of the lock within its session.
    pid: int  #: The process ID of the lock's owner.
    program: str  #: The ``name`` with which the lock's owner connected.
    mode: Mode | None  #: The mode held after the event, or ``None``.
    asked: Mode | None  #: The requested mode, or ``None``.
    before: Mode | None  #: The mode held before the event, or ``None``.
    fence: int  #: The lock's fencing token after the event, or its previous token if it no longer has one.
    code: str  #: The reason for the event or, for a broken lock, who broke it.
    #: For an event about the name, the holders at that time, if they are known. Otherwise ``None``.
    holders: tuple[Holder, ...] | None
    registration: str = ""  #: The id of the registration, or of the worker that owns the shard. Otherwise empty.

    _keys: ClassVar[Mapping[str, str]] = {"handle": "h", "ago_s": "ago_us"}

    @classmethod
    def _from_row(cls, row: Mapping[str, Any], now_us: int = 0) -> LockEvent:
        """Make one from a row of the node's reply to ``history``; ``now_us`` is the node's clock then."""
        return cls._read({**row, "ago_us": now_us - row["at_us"], "fence": row["fence"] or row["before_fence"]})

    @property
    def of_name(self) -> bool:
        """Whether the event is about the name itself, rather than about one of its locks."""
        return self.what in _OF_NAMES

    @property
    def remark(self) -> str:
        """The additional details that ``dlm history`` prints for this event."""
        return self._remark_with(NO_NAMES)

    def _remark_with(self, nodes: Mapping[int, str]) -> str:
        """The same with the names of nodes, which ``nodes`` has by their ids."""
        if self.of_name:
            if self.holders is None:
                return "contents not known here"
            return " ".join(f"{one.text(nodes)}:{one.mode.name}" for one in self.holders if one.mode is not None)
        if self.what == "converted" and self.before is not None:
            return f"from {self.before.name}{f', {self.code}' if self.code else ''}"
        return self.code


@frozen_row
class NameHistory(Row):
    """The history of a name, as far as one node remembers it. Iterating over it yields the events."""

    position: int  #: The current position of the lock table in the cluster-wide order.
    since: int  #: The node remembers no events before this position.
    own_since: int  #: The node remembers none of its local decisions before this position.
    events: tuple[LockEvent, ...]  #: The events, oldest first.

    @classmethod
    def _from_answer(cls, answer: Mapping[str, Any]) -> NameHistory:
        """Make one from the node's reply to ``history``."""
        events = [LockEvent._from_row(row, answer["now_us"]) for row in answer["events"]]
        return cls._read({**answer, "events": events})

    def __iter__(self) -> Iterator[LockEvent]:
        return iter(self.events)

    def __len__(self) -> int:
        return len(self.events)


@frozen_row
class HeldAt(Row):
    """The holders of a name at a past position in the cluster-wide order."""

    position: int  #: The record describes the time between the event at this position and the next event.
    state: str  #: ``"free"``, or one of the states described in :attr:`dlm.LockInfo.state`.
    owner: int | None  #: The ID of the node that owned the name, if any.
    #: The holders, or ``None`` if only a different node knew them or the queried node no longer remembers them.
    holders: tuple[Holder, ...] | None

    @classmethod
    def _from_answer(cls, answer: Mapping[str, Any]) -> HeldAt:
        """Make one from the node's reply to ``held_at``."""
        return cls._read(answer)
