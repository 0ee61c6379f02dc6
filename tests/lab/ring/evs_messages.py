"""EVS-E1 to E4 and E13 to E24: what must hold of messages. The rules look at the trace alone.

The order of one ring is the sequence of positions, and rings are ordered by their ids, which grow at every process.
So there is one order of all messages, if a message has the same place everywhere and every process delivers in
growing order. All other rules are about which messages of that order a process may leave out.

A forwarded message is the exception: its author sends it again unless it has delivered it, so after a view change
it can have a second place. Within a ring, each process still delivers it once, and in its sender's order without a
hole. Its author delivers it exactly once.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from dataclasses import dataclass, field

from tests.lab.ring.trace import Sent, Withdrawn
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Crashed, Delivered, Started, Viewed, at, node
from vsync.types.views import Member, RingId

_Key = tuple[Member, int]  # sender and its number


@dataclass(slots=True)
class _Walk:
    """What one process delivered in one ring."""

    who: Member
    members: tuple[Member, ...]  #: of the ring
    delivered: list[int] = field(default_factory=list)  #: positions
    before_transitional: int = 0  #: how many of them in the regular part
    together: tuple[Member, ...] | None = None  #: its transitional view, once it has been given
    next_ring: RingId | None = None  #: the ring that it went to
    next_index: int = 0  #: in the regular part: index of the next position in the ring's order
    authors: dict[Member, tuple[int, int]] = field(default_factory=dict)  #: by author: how many, the last position
    first_number: dict[Member, int] = field(default_factory=dict)  #: by author
    last_number: dict[Member, int] = field(default_factory=dict)  #: by author


@dataclass(slots=True)
class _Ring:
    """What all processes delivered in one ring."""

    positions: list[int] = field(default_factory=list)  #: ascending
    at: dict[int, _Key] = field(default_factory=dict)
    walks: dict[Member, _Walk] = field(default_factory=dict)
    first_number: dict[Member, int] = field(default_factory=dict)  #: by author: the lowest that anyone delivered
    left: bool = False  #: a process has gone on to another ring
    authors: dict[Member, list[int]] = field(default_factory=dict)  #: by author: ordinary positions, ascending
    #: SAFE messages: the processes that must deliver them, too
    owed: dict[int, set[Member]] = field(default_factory=dict)


@dataclass(slots=True)
class _Process:
    ring: RingId | None = None
    walk: _Walk | None = None
    last_number: dict[Member, int] = field(default_factory=dict)  #: per sender
    #: per sender: the last number that it delivered in a ring that it left without that sender
    delivered_apart: dict[Member, int] = field(default_factory=dict)
    own_unseen: dict[int, None] = field(default_factory=dict)  #: own numbers not yet delivered here, in order


class MessageRules:
    """Checks a trace. Raises ``Violation`` at the first event that breaks a rule."""

    def __init__(self) -> None:
        self.processes: dict[Member, _Process] = {}
        self._sent: dict[_Key, tuple[int, RingId | None, int]] = {}  # digest; sender's ring and last position
        self._safe: set[_Key] = set()
        self._forwarded: set[_Key] = set()
        self._place: dict[_Key, tuple[RingId, int]] = {}
        self._rings: dict[RingId, _Ring] = {}
        self._together: dict[tuple[RingId, RingId], _Walk] = {}

    def undelivered(self, who: Member) -> list[int]:
        """Numbers of its own messages that a living process has not delivered itself yet (E14)."""
        process = self.processes.get(who)
        return list(process.own_unseen) if process else []

    def on_started(self, event: Started) -> None:
        """A process begins."""
        self.processes[event.who] = _Process()

    def on_crashed(self, event: Crashed) -> None:
        """A process ended; what it delivered still counts."""
        self.processes.pop(event.who, None)

    def on_sent(self, event: Sent) -> None:
        """Remember the message and how much of its ring the sender had delivered (for E18)."""
        process = self.processes[event.who]
        last = process.walk.delivered[-1] if process.walk and process.walk.delivered else -1
        self._sent[(event.who, event.number)] = (event.digest, process.ring, last)
        process.own_unseen[event.number] = None
        if event.safe:
            self._safe.add((event.who, event.number))
        if event.forwarded:
            self._forwarded.add((event.who, event.number))

    def on_withdrawn(self, event: Withdrawn) -> None:
        """The send queue was full: this message is never delivered."""
        del self._sent[(event.who, event.number)]
        self.processes[event.who].own_unseen.pop(event.number, None)

    # -- a delivery -------------------------------------------------------------------------

    def on_delivered(self, event: Delivered) -> None:
        """Check one delivery of one process."""
        process = self.processes.get(event.who)
        if process is None or process.walk is None or process.ring is None:
            raise _wrong("EVS-E3", event, " outside any configuration")
        key = (event.author, event.number)
        self._check_integrity(event, key)
        is_forwarded = key in self._forwarded
        self._check_sender_order(event, process, process.walk)
        self._check_place(event, key, process.ring)
        walk, ring = process.walk, self._rings[process.ring]
        if walk.delivered and event.position <= walk.delivered[-1]:
            raise _wrong("EVS-E19", event, f" after {at(walk.delivered[-1])}")
        _, sender_ring, sender_last = self._sent[key]
        if sender_ring == process.ring and event.position <= sender_last:
            raise _wrong("EVS-E18", event, f": before sending, its sender had delivered {at(sender_last)} there")
        index = bisect_left(ring.positions, event.position)
        if event.position not in ring.at:
            ring.at[event.position] = key
            ring.positions.insert(index, event.position)
            if not is_forwarded:
                insort(ring.authors.setdefault(event.author, []), event.position)
            if ring.left or index < len(ring.positions) - 1:
                self._check_latecomer(event, key, process.ring, ring)
        if walk.together is None:
            self._check_gapless(event, walk, ring, index)
        self._check_first_of_author(event, walk, ring)
        walk.last_number[event.author] = event.number
        if not is_forwarded:
            count, _ = walk.authors.get(event.author, (0, -1))
            if walk.together is not None and bisect_left(ring.authors[event.author], event.position) != count:
                self._orphan(event.who, event.author, event.position)
            walk.authors[event.author] = (count + 1, event.position)
        walk.delivered.append(event.position)
        if key in self._safe:
            self._check_safe(event, walk, ring)

    def _check_integrity(self, event: Delivered, key: _Key) -> None:
        """E1: sent before, by the claimed sender, the same bytes."""
        known = self._sent.get(key)
        if known is None:
            raise _wrong("EVS-E1", event, f", which {node(event.author)} never sent")
        if event.author != event.origin:
            raise _wrong("EVS-E1", event, f" as from {node(event.origin)}, sent by {node(event.author)}")
        if known[0] != event.digest:
            raise _wrong("EVS-E1", event, " with other bytes than were sent")

    def _check_sender_order(self, event: Delivered, process: _Process, walk: _Walk) -> None:
        """E2 and E17: at most once, and in the order in which the sender sent; E14 for the sender itself."""
        is_unknown_to_author = event.number <= process.delivered_apart.get(event.author, 0)
        may_be_repeated = is_unknown_to_author and (event.author, event.number) in self._forwarded
        last = (walk if may_be_repeated else process).last_number.get(event.author, 0)
        if event.number == last:
            raise _wrong("EVS-E2", event, " twice")
        if event.number < last:
            raise _wrong("EVS-E17", event, f" after message {last} of that sender")
        for skipped in range(walk.last_number.get(event.author, event.number) + 1, event.number):
            if (event.author, skipped) in self._sent:
                raise _wrong("EVS-E15", event, f", but not message {skipped} of that sender")
        process.last_number[event.author] = max(event.number, process.last_number.get(event.author, 0))
        if event.author == event.who:
            first = next(iter(process.own_unseen))
            if first != event.number:
                raise _wrong("EVS-E14", event, f", but never its own earlier message {first}")
            del process.own_unseen[event.number]

    def _check_first_of_author(self, event: Delivered, walk: _Walk, ring: _Ring) -> None:
        """E15: in a ring, all processes begin with the same message of a sender."""
        if event.author not in walk.first_number:
            walk.first_number[event.author] = event.number
            if ring.first_number.setdefault(event.author, event.number) != event.number:
                raise _wrong("EVS-E15", event, f", while others began with {ring.first_number[event.author]}")

    def _check_place(self, event: Delivered, key: _Key, ring_id: RingId) -> None:
        """E4 and E19: a message has one place in one ring, and a place holds one message."""
        place = (ring_id, event.position)
        known = place if key in self._forwarded else self._place.setdefault(key, place)
        if known[0] != ring_id:
            raise _wrong("EVS-E4", event, f" in ring {ring_id}, others delivered it in {known[0]}")
        if known != place:
            raise _wrong("EVS-E19", event, f", others have it at {at(known[1])} of {ring_id}")
        there = self._rings[ring_id].at.get(event.position, key)
        if there != key:
            raise _wrong("EVS-E19", event, f" of {ring_id}, where others have {node(there[0])}:{there[1]}")

    def _check_gapless(self, event: Delivered, walk: _Walk, ring: _Ring, index: int) -> None:
        """E16, E24: before the transitional view, a process leaves out no message that another one has delivered.

        If the missing message is SAFE, it should have held back all behind it.
        """
        while walk.next_index < index and self._is_copy(walk, ring.at[ring.positions[walk.next_index]]):
            walk.next_index += 1
        if index != walk.next_index:
            hole = ring.positions[walk.next_index]
            sender, number = ring.at[hole]
            rule = "EVS-E24" if ring.at[hole] in self._safe else "EVS-E16"
            raise _wrong(rule, event, f" without {node(sender)}:{number} at {at(hole)}")
        walk.next_index += 1

    def _is_copy(self, walk: _Walk, key: _Key) -> bool:
        """True for a forwarded message that this process has delivered at an earlier place of the ring.

        Only a process that has a gap at that place delivers the copy.
        """
        author, number = key
        return key in self._forwarded and walk.last_number.get(author, 0) >= number

    def _check_latecomer(self, event: Delivered, key: _Key, ring_id: RingId, ring: _Ring) -> None:
        """A message appears at a place that others have passed: they must have been allowed to leave it out."""
        for walk in ring.walks.values():
            if walk.who == event.who:
                continue
            last = walk.authors.get(key[0], (0, -1))[1]
            if walk.together and last > event.position and key not in self._forwarded:
                self._orphan(walk.who, key[0], last)
            regular = walk.delivered[: walk.before_transitional] if walk.together else walk.delivered
            if regular and regular[-1] > event.position and self._is_copy(walk, key):
                walk.next_index += 1
            elif regular and regular[-1] > event.position:
                rule = "EVS-E24" if key in self._safe else "EVS-E20"
                past = f"; {node(walk.who)} went past it to {at(regular[-1])} in regular {ring_id}"
                raise _wrong(rule, event, past)
            if walk.next_ring and walk.together and key[0] in walk.together and key not in self._forwarded:
                left = f"; {node(walk.who)} left {ring_id} without it, though together with its sender"
                raise _wrong("EVS-E14", event, left)

    @staticmethod
    def _orphan(who: Member, author: Member, position: int) -> None:
        """E15: behind a gap either all of a sender's messages are delivered or none."""
        what = f"{at(position)} of {node(author)} in the transitional part"
        raise Violation("EVS-E15", f"{node(who)} delivered {what}, but not all before it")

    @staticmethod
    def _check_safe(event: Delivered, walk: _Walk, ring: _Ring) -> None:
        """E22, E23: a process may deliver a SAFE message only if all others deliver it as well, unless they end."""
        owing = set(walk.together or walk.members)
        ring.owed.setdefault(event.position, set()).update(owing)
        for other in ring.walks.values():
            if other.who in owing and other.next_ring and event.position not in other.delivered:
                rule = "EVS-E23" if walk.together else "EVS-E22"
                raise _wrong(rule, event, f", which is SAFE; {node(other.who)} left the ring without it")

    @staticmethod
    def _check_owed(walk: _Walk, ring: _Ring) -> None:
        """E22, E23: a process may not leave a ring without the SAFE messages that others have delivered."""
        if not ring.owed:
            return
        mine = set(walk.delivered)
        for position in sorted(ring.owed):
            if walk.who in ring.owed[position] and position not in mine:
                sender, number = ring.at[position]
                what = f"{node(sender)}:{number} at {at(position)}, which is SAFE and was delivered by others"
                raise Violation("EVS-E22", f"{node(walk.who)} goes on without {what}")

    # -- a configuration --------------------------------------------------------------------

    def on_viewed(self, event: Viewed) -> None:
        """The end of a ring's messages at this process, and the beginning of the next ring's."""
        process = self.processes.get(event.who)
        if process is None:
            raise Violation("EVS-E3", f"{node(event.who)} is given a view while it does not run")
        walk, view = process.walk, event.view
        if view.transitional:
            if walk is not None:
                walk.together = view.members
                walk.before_transitional = len(walk.delivered)
            return
        if walk is not None and process.ring is not None and walk.together is not None:
            walk.next_ring = view.id
            for author in walk.last_number.keys() - walk.together:
                process.delivered_apart[author] = process.last_number[author]
            self._rings[process.ring].left = True
            self._check_same_set(process.ring, walk, view.id)
            self._check_companions(process.ring, walk)
            self._check_owed(walk, self._rings[process.ring])
        process.ring = view.id
        process.walk = _Walk(event.who, view.members)
        self._rings.setdefault(view.id, _Ring()).walks[event.who] = process.walk

    def _check_same_set(self, ring_id: RingId, walk: _Walk, next_ring: RingId) -> None:
        """E13: members that go from one ring to the next together have delivered the same messages."""
        first = self._together.setdefault((ring_id, next_ring), walk)
        if first is walk:
            return
        if first.delivered != walk.delivered:
            differing = sorted(set(first.delivered) ^ set(walk.delivered))[0]
            has, lacks = (first, walk) if differing in first.delivered else (walk, first)
            sender, number = self._rings[ring_id].at[differing]
            what = f"{node(sender)}:{number} at {at(differing)}, {node(lacks.who)} did not"
            raise Violation("EVS-E13", f"from {ring_id} to {next_ring}: {node(has.who)} delivered {what}")
        if first.before_transitional != walk.before_transitional:
            places = ", ".join(f"after {each.before_transitional} at {node(each.who)}" for each in (first, walk))
            raise Violation("EVS-E13", f"from {ring_id} to {next_ring}: the transitional view comes {places}")

    def _check_companions(self, ring_id: RingId, walk: _Walk) -> None:
        """E14: members that leave a ring together with a sender have all its messages that anyone delivered."""
        ring = self._rings[ring_id]
        if len(walk.delivered) == len(ring.positions):
            return
        mine = set(walk.delivered)
        for position in ring.positions:
            sender, number = ring.at[position]
            is_owed = walk.together is not None and sender in walk.together
            if position not in mine and is_owed and (sender, number) not in self._forwarded:
                what = f"{node(sender)} but without its message {number} at {at(position)}"
                raise Violation("EVS-E14", f"{node(walk.who)} leaves {ring_id} together with {what}")


def _wrong(rule: str, event: Delivered, text: str) -> Violation:
    return Violation(rule, f"{node(event.who)} {event.text()}{text}")
