"""What must hold of the views and messages that members of a group read. The rules see nothing else.

CPG-G1       A view with one id is equal for all, and follows from the one before it.
CPG-G2       Messages have one order, which keeps that of each sender. None comes twice, and a sender gets its own.
CPG-G3       A member leaves once, with the right reason. In the end all who live are in one view, and nobody else.
CPG-G4       The sender of a message is a member, or has left by the transitional view before it.
CPG-VS       Members that stay together from one view to the next have had the same messages in between.
CPG-MERGE    The first view of a ring names the parts, and comes before its messages. No message is delivered in two
             different regular views.
CPG-PRIMARY  A member whose views are all primary has missed no primary ring in which messages were delivered.
CPG-SAFE     A SAFE message reaches every member of a view in which it is delivered, unless that member ends. A send
             is not confirmed in a minority that its sender has not seen.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from vsync.client.events import Message, Process, View
from vsync.testing.evs_views import Violation

_Ring = tuple[int, int]


def payload(sender: str, number: int, safe: bool) -> bytes:
    """Return a message that tells the rules what they must know. ``sender`` is unique, ``number`` rises."""
    return f"{sender} {number} {'safe' if safe else 'agreed'}".encode()


@dataclass(slots=True, eq=False)
class Reader:
    """What one member has read. No other member may be an equal ``Process``."""

    me: Process
    views: list[View] = field(default_factory=list)
    since: list[bytes] = field(default_factory=list)  #: the messages behind its last view
    delivered: dict[bytes, View] = field(default_factory=dict)
    place: tuple[int, ...] = ()  #: of its last message
    numbers: dict[bytes, int] = field(default_factory=dict)  #: of the last message of each sender
    lost: set[Process] = field(default_factory=set)  #: since its last regular view

    def __str__(self) -> str:
        return _who(self.me)


class GroupRules:
    """For one group. Raises ``Violation`` at once, or in ``finish`` for what is missing.

    Streams may be given one after the other. ``leaving`` and ``ended`` must have a member before it is seen to
    leave.
    """

    def __init__(self, group: str) -> None:
        self.leaving: set[Process] = set()  #: they have asked for it
        self.ended: set[Process] = set()  #: their sessions have
        self.messages: dict[bytes, str] = {}  #: each with its ``seq``
        self._group = group
        self._readers: dict[Process, Reader] = {}
        self._views: dict[str, tuple[Reader, Any]] = {}
        self._steps: dict[str, dict[Process, tuple[str, list[bytes]]]] = {}  # by view and member: what came before
        self._in_view: dict[str, list[bytes]] = {}  # the longest sequence that any member has read in it
        self._regular: dict[bytes, View] = {}  # in which a message was delivered
        self._safe: dict[tuple[bytes, str], View] = {}  # by message and view

    def reader(self, me: Process) -> Reader:
        """Return the record of a member."""
        return self._readers.get(me) or self._readers.setdefault(me, Reader(me))

    def read(self, reader: Reader, event: View | Message) -> None:
        """A member has read an event."""
        self._view(reader, event) if isinstance(event, View) else self._message(reader, event)

    def _fail(self, rule: str, reader: Reader, text: str) -> None:
        raise Violation(rule, f"group {self._group}, {reader}: {text}")

    # -- views

    def _view(self, reader: Reader, view: View) -> None:
        before = reader.views[-1] if reader.views else None
        facts = view.members, view.ring, view.primary, view.transitional, view.parts
        first, known = self._views.setdefault(view.id, (reader, facts))
        if known != facts:
            self._fail("CPG-G1", reader, f"view {view.id} is {facts}, but for {first} it was {known}")
        joined, left = set(view.joined), set(view.left)
        if before is None and reader.me not in joined & set(view.members):
            self._fail("CPG-G1", reader, f"its first view {view.id} is not that of its joining")
        if before is not None:
            self._check_together(reader, before, view, joined)
            self._check_change(reader, before, view, joined, left)
        self._check_reasons(reader, view)
        reader.lost = reader.lost | left if view.transitional else set()
        reader.views.append(view)
        reader.since = []

    def _check_change(
        self, reader: Reader, old: View, view: View, joined: set[Process], left: set[Process]
    ) -> None:
        members = set(old.members)
        if not left <= members:
            self._fail("CPG-G3", reader, f"{_all(left - members)} leaves in {view.id}, and was no member")
        if joined & members or list(view.members) != sorted(members - left | joined, key=_order):
            self._fail("CPG-G1", reader, f"view {view.id} of {_all(view.members)} does not follow from {old.id}")
        if view.ring == old.ring:
            return
        if reader.place[:2] >= _ring(view.ring):
            self._fail("CPG-MERGE", reader, f"it has got a message of the ring {view.ring} before its first view")
        own = [part for part in view.parts if reader.me in part.members]
        named = sorted((member for part in view.parts for member in part.members), key=_order)
        if not old.transitional or view.transitional or named != list(view.members):
            self._fail("CPG-MERGE", reader, f"view {view.id} follows {old.id}, and has the parts {view.parts}")
        if (own[0].members, own[0].ring, own[0].primary) != (old.members, old.ring, old.primary):
            self._fail("CPG-MERGE", reader, f"it comes from {old.id} of {_all(old.members)}, not from {own[0]}")

    def _check_together(self, reader: Reader, before: View, view: View, joined: set[Process]) -> None:
        steps = self._steps.setdefault(view.id, {})
        if reader.me in steps:
            self._fail("CPG-G1", reader, f"it gets the view {view.id} twice")
        steps[reader.me] = step = before.id, reader.since
        for other, its in steps.items():
            if other not in joined and its != step:
                text = f"comes into {view.id} with {_who(other)}, but from {step}, and that one from {its}"
                self._fail("CPG-VS", reader, text)

    def _check_reasons(self, reader: Reader, view: View) -> None:
        for process in view.left:
            right = {
                "leave": process in self.leaving,
                "procdown": process in self.ended,
                "nodedown": view.transitional,
            }
            if not right.get(process.reason):
                self._fail("CPG-G3", reader, f"{_who(process)} leaves in {view.id} by {process.reason!r}")
        for process in view.joined:
            if process.reason not in ("join", "nodeup"):
                self._fail("CPG-G3", reader, f"{_who(process)} joins in {view.id} by {process.reason!r}")

    # -- messages

    def _message(self, reader: Reader, message: Message) -> None:
        data, view = message.data, reader.views[-1] if reader.views else None
        if view is None or reader.me not in view.members:
            self._fail("CPG-G2", reader, f"it gets {data!r} and is no member")
        assert view is not None
        if message.sender not in view.members and message.sender not in reader.lost:
            self._fail("CPG-G4", reader, f"{data!r} comes from {_who(message.sender)}, who is not in {view.id}")
        self._check_order(reader, message)
        longest = self._in_view.setdefault(view.id, [])
        if len(longest) == len(reader.since):
            longest.append(data)
        elif (other := longest[len(reader.since)]) != data:
            self._fail("CPG-G2", reader, f"it gets {data!r} in {view.id} where another member has {other!r}")
        if not view.transitional and (regular := self._regular.setdefault(data, view)).id != view.id:
            self._fail("CPG-MERGE", reader, f"it gets {data!r} in {view.id}, and another member in {regular.id}")
        if data.endswith(b" safe"):
            self._safe[data, view.id] = view
        reader.since.append(data)
        reader.delivered[data] = view

    def _check_order(self, reader: Reader, message: Message) -> None:
        ring, _, rest = message.seq.partition(":")
        place, (sender, number, _) = (*_ring(ring), *map(int, rest.split("."))), message.data.split()
        if place <= reader.place or int(number) <= reader.numbers.get(sender, 0):
            self._fail("CPG-G2", reader, f"it gets {message.data!r} at {message.seq} twice, or too late")
        if (seq := self.messages.setdefault(message.data, message.seq)) != message.seq:
            self._fail("CPG-G2", reader, f"it gets {message.data!r} at {message.seq}, and another member at {seq}")
        reader.place, reader.numbers[sender] = place, int(number)

    def confirmed(self, reader: Reader, data: bytes, in_primary: bool) -> None:
        """A send with ``wait`` has returned. ``in_primary``: the last view that its caller had read was primary."""
        view = reader.delivered.get(data)
        if view is None:
            self._fail("CPG-G2", reader, f"its send of {data!r} has returned, and it does not get it")
        elif data.endswith(b" safe") and not view.primary and (in_primary or view.transitional):
            self._fail("CPG-SAFE", reader, f"its send of {data!r} is confirmed in the minority {view.id}")

    # -- the end

    def finish(self, living: Iterable[Process]) -> None:
        """All is calm, and the ``living`` have read everything."""
        self._check_safe()
        self._check_primary()
        readers = [self._readers[member] for member in living]
        expected = {reader.me for reader in readers}
        for reader in readers:
            view = reader.views[-1]
            if set(view.members) != expected or view.transitional:
                self._fail("CPG-G3", reader, f"it ends in {view.id} of {_all(view.members)}, not {_all(expected)}")
            if self.is_behind(reader):
                self._fail("CPG-G2", reader, f"it lacks messages that others have in {view.id}")

    def is_behind(self, reader: Reader) -> bool:
        """True if another member has read a message in this reader's last view, and the reader has not."""
        return bool(reader.views) and reader.since != self._in_view.get(reader.views[-1].id, [])

    def _check_safe(self) -> None:
        for (data, _), view in self._safe.items():
            ring = _ring(self.messages[data].partition(":")[0])
            for reader in filter(None, map(self._readers.get, view.members)):
                if data not in reader.delivered and reader.views and _ring(reader.views[-1].ring) > ring:
                    self._fail("CPG-SAFE", reader, f"it never gets {data!r}, which was delivered in {view.id}")

    def _check_primary(self) -> None:
        used = sorted({_ring(view.ring) for view in self._regular.values() if view.primary})
        for reader in self._readers.values():
            primary = True  # all its views since the last regular one
            for old, view in pairwise(reader.views):
                primary = old.primary and (primary or not old.transitional)
                if primary and view.primary and view.ring != old.ring:
                    missed = used[bisect_right(used, _ring(old.ring)) :][:1]
                    if missed and missed[0] < _ring(view.ring):
                        self._fail("CPG-PRIMARY", reader, f"it stays primary from {old.id} to {view.id}")


def _ring(text: str) -> _Ring:
    rep, _, seq = text.partition(".")
    return int(seq, 16), int(rep)


def _order(process: Process) -> tuple[int, int]:
    return process.node, process.session


def _who(process: Process) -> str:
    return f"session {process.session} of node {process.node}"


def _all(processes: Iterable[Process]) -> list[tuple[int, int]]:
    return sorted(map(_order, processes))
