"""What happened to a process in a simulation or a replay, as the checkers and the timeline see it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, ClassVar

from vsync.types.views import Member, View


@dataclass(slots=True)
class Event:
    """What happened to process ``who`` at true time ``time``."""

    who: Member
    time: int = field(default=0, kw_only=True)
    is_batched: ClassVar[bool] = False  #: consecutive events of this kind share a line of the timeline

    def text(self) -> str:
        """Return the event as the timeline shows it."""
        raise NotImplementedError

    def row(self) -> tuple[Any, ...]:
        """Return what is hashed of an event that is frequent."""
        raise NotImplementedError


@dataclass(slots=True)
class Started(Event):
    """A process begins. ``kept``: it found the record of an earlier one."""

    kept: bool

    def text(self) -> str:
        return f"start #{self.who.incarnation}" + ("" if self.kept else " (empty disk)")


@dataclass(slots=True)
class Crashed(Event):
    """A process has ended: it was killed, or has left."""

    how: str

    def text(self) -> str:
        return f"** {self.how} **"


@dataclass(slots=True)
class Delivered(Event):
    """A process has delivered message ``number`` of ``origin`` at ``position`` of its ring.

    ``author`` is the sender that the message itself names; it must be ``origin``.
    """

    origin: Member
    author: Member
    number: int
    digest: int
    position: int
    installing: bool
    is_batched = True

    def text(self) -> str:
        mark = " (installing)" if self.installing else ""
        return f"deliver {self.origin.node}:{self.number}@{at(self.position)}{mark}"

    def row(self) -> tuple[Any, ...]:
        return self.origin, self.author, self.number, self.digest, self.position, self.installing


@dataclass(slots=True)
class Viewed(Event):
    """A process was given a configuration."""

    view: View

    def text(self) -> str:
        view = self.view
        kind = "trans" if view.transitional else "VIEW"
        members = ",".join(f"{m.node}" for m in view.members)
        return f"{kind} {view.id} {{{members}}}{' primary' if view.primary else ''}"


@dataclass(slots=True)
class Noted(Event):
    """A log event of a node."""

    name: str
    fields: dict[str, Any] = field(default_factory=dict)

    def text(self) -> str:
        text = f"{self.name} " + " ".join(f"{k}={v}" for k, v in self.fields.items())
        return text if len(text) <= 120 else text[:117] + "..."


def at(position: int) -> str:
    """Format a position of a ring: the packet, and the message in it."""
    return f"{position >> 16}.{position & 0xFFFF}"


def node(who: Member) -> str:
    """Format a process."""
    return f"node {who.node}#{who.incarnation}"
