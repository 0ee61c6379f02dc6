"""What happened in a run, in order, and the events that only the simulator has.

``Sent``, ``Delivered`` and ``Viewed`` come out of a core in its list of outputs. So a crash between two outputs
cuts the trace exactly where it cut the node.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgpack

from vsync.testing.observations import Crashed, Delivered, Event, Started, Viewed
from vsync.testing.replay import timeline


@dataclass(slots=True)
class Sent(Event):
    """A process submitted its message ``number``."""

    number: int
    digest: int
    safe: bool = False
    forwarded: bool = False
    is_batched = True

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
class Frame(Event):
    """A node has sent a frame. It is in the hash, and in the timeline on request."""

    to: tuple[int, ...]
    frame: bytes

    def text(self) -> str:
        return f"-> {','.join(map(str, self.to))} {len(self.frame)} B"

    def row(self) -> tuple[Any, ...]:
        return self.to, self.frame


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


def story(trace: Trace, nodes: int, lines: int = 60, frames: bool = False) -> list[str]:
    """Return the last ``lines`` lines of the trace's timeline."""
    return timeline([event for event in trace.events if frames or not isinstance(event, Frame)], nodes, lines)
