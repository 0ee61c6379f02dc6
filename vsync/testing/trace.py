"""What happened in a run, in order, as the checkers and the timeline see it.

``Sent``, ``Delivered`` and ``Viewed`` come out of a core in its list of outputs. So a crash between two outputs
cuts the trace exactly where it cut the node.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgpack

from vsync.types import Member, View


@dataclass(slots=True)
class Event:
    """What happened to process ``who`` at true time ``time``."""

    who: Member
    time: int = field(default=0, kw_only=True)

    def text(self) -> str:
        """Return the event as the timeline shows it."""
        raise NotImplementedError

    def row(self) -> tuple[Any, ...]:
        """Return what is hashed of an event that is frequent (``_MANY``)."""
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
class Sent(Event):
    """A process submitted its message ``number``."""

    number: int
    digest: int
    safe: bool = False
    forwarded: bool = False

    def text(self) -> str:
        return f"{'forward' if self.forwarded else 'send'} {self.number}" + (" (safe)" if self.safe else "")

    def row(self) -> tuple[Any, ...]:
        return self.number, self.digest, self.safe


@dataclass(slots=True)
class Withdrawn(Event):
    """Message ``number`` was refused when it was submitted, and is never delivered."""

    number: int

    def text(self) -> str:
        return f"refused {self.number}"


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


@dataclass(slots=True)
class Frame(Event):
    """A node has sent a frame. It is in the hash, and in the timeline on request."""

    to: tuple[int, ...]
    frame: bytes

    def text(self) -> str:
        return f"-> {','.join(map(str, self.to))} {len(self.frame)} B"

    def row(self) -> tuple[Any, ...]:
        return self.to, self.frame


def at(position: int) -> str:
    """Format a position of a ring: the packet, and the message in it."""
    return f"{position >> 16}.{position & 0xFFFF}"


def node(who: Member) -> str:
    """Format a process."""
    return f"node {who.node}#{who.incarnation}"


_MANY = (Frame, Delivered, Sent)  #: nine of ten events: hashing packed rows is faster than hashing text


class Trace:
    """Hashes every event, keeps the last ones, and hands each to the checkers that have subscribed."""

    def __init__(self, keep: int | None = 4_000) -> None:
        self.events: deque[Event] = deque(maxlen=keep)
        self.count = 0
        self._handlers: dict[type, list[Callable[[Any], None]]] = {}
        self._hash = hashlib.blake2b(digest_size=8)
        self._pack = msgpack.Packer().pack

    def attach(self, checker: object) -> None:
        """Call the methods ``on_started``, ``on_viewed`` and so on of a checker, as far as it has them."""
        for kind in (Started, Crashed, Sent, Withdrawn, Delivered, Viewed):
            handler = getattr(checker, f"on_{kind.__name__.lower()}", None)
            if handler is not None:
                self.subscribe(kind, handler)

    def subscribe(self, kind: type, handler: Callable[[Any], None]) -> None:
        """Call ``handler`` with each event of this class, as it is added. It may raise ``Violation``."""
        self._handlers.setdefault(kind, []).append(handler)

    def add(self, event: Event, time: int) -> None:
        """Append ``event`` as of true time ``time``."""
        kind = type(event)
        event.time = time
        self.count += 1
        self.events.append(event)
        if kind in _MANY:
            self._hash.update(self._pack((kind.__name__, time, event.who, event.row())))
        else:
            self._hash.update(f"{time} {event.who} {event.text()}\n".encode())
        for handler in self._handlers.get(kind, ()):
            handler(event)

    @property
    def hash(self) -> str:
        """Equal runs have equal hashes."""
        return self._hash.hexdigest()
