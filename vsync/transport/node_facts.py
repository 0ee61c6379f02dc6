"""The facts that nodes tell each other for ``vsync status``, and who hears whom. Pure: time is an argument, in µs.

Notices travel beside the ring, so nodes outside it take part. A node passes on what it knows of those that the
receiver does not hear. Only the status and the refusal of locks for lack of memory depend on notices. A node
ignores keys that it does not know.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any

import msgpack

from vsync.helpers.shapes import either, fits, unpacked
from vsync.transport.link_monitor import NEVER

TELL_US = 1_000_000  #: between two notices to a peer
SOON_US = 100_000  #: from a change to the next notice
FRESH_US = 3_000_000  #: for this time a node counts as heard, and its facts as true
FACTS_MAGIC = b"VLf"
LEFT = "left"  #: the last word of a node that leaves on purpose
#: A fact only in clusters with remote clients: the fingerprint of the key list; empty at a node that serves none.
KEY_LIST = "key_list"

Facts = dict[str, Any]

_HEAD = struct.Struct("!3sQIII")  # magic, cluster tag, sender, the node that it is about, age
_LONGEST = 1 << 14
_NODE, _NUMBER = range(1 << 32), range(1 << 62)
_AGO = either(None, _NUMBER)
_SHAPE = {
    "version": str, "incarnation": int, "uptime_us": _NUMBER, "wall_us": _NUMBER,
    "view": either(str, None), "members": [_NODE], "primary": bool, "hears": [_NODE],
    "links_down": [(_NODE, _NODE)], "ended": either(None, str), "file": bytes,
    "pauses": {"count": _NUMBER, "last_us": _NUMBER, "last_ago_us": _AGO, "longest_us": _NUMBER},
    "disk": {"state": str, "free_bytes": _AGO, "slow_writes": _NUMBER, "slow_us": _NUMBER, "slow_ago_us": _AGO},
    "descriptors": {"open": _NUMBER, "limit": _NUMBER, "short": bool},
}  # fmt: skip
_OPTIONAL = {
    KEY_LIST: str, "start_fails": bool, "not_applied": [(str, str)], "drains": bool,
    "no_inodes": bool, "runtime_full": bool, "unwritable": bool, "memory": (range(101), _NUMBER),
    "loss": [(_NODE, _NODE, range(1001))], "small_only": [(_NODE, _NODE, bool)], "dropped": [(_NODE, _NUMBER, str)],
    "sick_nodes": [(_NODE, str, _NUMBER, _NUMBER)], "set_aside": [(str, _NUMBER, bool)],
}  # fmt: skip


def encode_facts(tag: int, sender: int, about: int, age: int, facts: Facts) -> bytes:
    """Return the frame by which ``sender`` says what node ``about`` has said of itself ``age`` ago."""
    body: bytes = msgpack.packb(facts)
    return _HEAD.pack(FACTS_MAGIC, tag, sender, about, age) + body


def decode_facts(tag: int, frame: bytes) -> tuple[int, int, int, Facts] | None:
    """Reverse ``encode_facts``. Return ``None`` for any other frame, and for one of another cluster."""
    if not _HEAD.size < len(frame) <= _LONGEST:
        return None
    magic, theirs, sender, about, age = _HEAD.unpack_from(frame)
    if (magic, theirs) != (FACTS_MAGIC, tag):
        return None
    try:
        said = unpacked(frame[_HEAD.size :], _SHAPE)
    except ValueError:
        return None
    optional = {key: said[key] for key, shape in _OPTIONAL.items() if fits(said.get(key), shape)}
    return sender, about, age, _known(said, _SHAPE) | optional


def _known(value: Any, shape: Any) -> Any:
    return {key: _known(value[key], inner) for key, inner in shape.items()} if type(shape) is dict else value


@dataclass(slots=True)
class Said:
    """The latest facts of one incarnation."""

    facts: Facts
    via: int | None = None  #: who passed them on
    #: By second of arrival: when the node has started at the latest, by this node's clock.
    starts: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=3))

    @property
    def at(self) -> int:
        """When they were said. The quickest of the last notices counts: another may have waited in a buffer."""
        return min(start for _, start in self.starts) + int(self.facts["uptime_us"])

    def update(self, facts: Facts, via: int | None, age: int, now: int) -> None:
        self.facts, self.via = facts, via
        second, start = now // TELL_US, now - age - facts["uptime_us"]
        if self.starts and self.starts[-1][0] == second:
            start = min(start, self.starts.pop()[1])
        self.starts.append((second, start))


class FactExchange:
    """What node ``me`` knows of its peers. It tells them nothing until ``own`` is set."""

    def __init__(self, tag: int, me: int) -> None:
        self.own: Callable[[int], Facts] | None = None  #: returns this node's facts at that time
        self.due = NEVER  #: when ``notices`` should be called
        self.heard_at: dict[int, int] = {}
        self.dead_at: dict[int, int] = {}  #: nodes whose port refuses
        self.said: dict[int, Said] = {}
        self.members: dict[int, int] = {}  #: the incarnations in this node's view
        self.on_shortage: Callable[[], object] = bool  #: called when a peer says that its memory is short
        self._tag, self._me = tag, me

    def soon(self, now: int) -> None:
        """This node's facts have changed."""
        if self.own is not None:
            self.due = min(self.due, now + SOON_US)

    def installed(self, members: dict[int, int]) -> None:
        """This node has a new view. The last word of a member's former process no longer explains its absence."""
        self.members = members
        for node, incarnation in members.items():
            said = self.said.get(node)
            if said is not None and said.facts["ended"] is not None and said.facts["incarnation"] != incarnation:
                del self.said[node]

    def heard(self, node: int, now: int) -> None:
        """A frame of this peer has come. ``due`` may be earlier afterwards."""
        if not self.hears(node, now):
            self.dead_at.pop(node, None)
            self.soon(now)
        self.heard_at[node] = now

    def hears(self, node: int, now: int) -> bool:
        return now - self.heard_at.get(node, -NEVER) < FRESH_US and node not in self.dead_at

    def fresh(self, node: int, now: int) -> bool:
        """True if the node has told its facts of late, and has not ended since."""
        said = self.said.get(node)
        if said is None or said.facts["ended"] is not None:
            return False
        return said.at > max(now - FRESH_US, self.dead_at.get(node, -NEVER))

    def take(self, frame: bytes, peers: Collection[int], now: int) -> bool:
        """A notice has come. Return false if it makes no sense."""
        notice = decode_facts(self._tag, frame)
        if notice is None or notice[0] not in peers:
            return False
        sender, about, age, facts = notice
        self.heard(sender, now)
        if about in peers and self._is_news(about, facts, age, now):
            if about not in self.said or self.said[about].facts["incarnation"] != facts["incarnation"]:
                self.said[about] = Said(facts)
            self.said[about].update(facts, None if sender == about else sender, age, now)
            if "memory" in facts:
                self.on_shortage()
        return True

    def notices(self, peers: Collection[int], now: int) -> Iterator[tuple[int, bytes]]:
        """Yield what to send now, each with its receiver."""
        if self.own is None:
            return
        self.due = now + TELL_US
        own = encode_facts(self._tag, self._me, self._me, 0, self.own(now))
        known = {node: said for node, said in self.said.items() if node in peers and 0 <= now - said.at < FRESH_US}
        for node in peers:
            yield node, own
            if node in known and self._me in (hears := known[node].facts["hears"]):
                for about in sorted(known.keys() - {node, *hears}):
                    yield node, encode_facts(self._tag, self._me, about, now - known[about].at, known[about].facts)

    def _is_news(self, node: int, facts: Facts, age: int, now: int) -> bool:
        known = self.said.get(node)
        if known is None:
            return True
        if known.facts["incarnation"] == facts["incarnation"]:
            return bool(facts["uptime_us"] > known.facts["uptime_us"])
        if known.facts["incarnation"] == self.members.get(node) and self.fresh(node, now):
            return False  # a second process with the id of a member
        return now - age > known.at
