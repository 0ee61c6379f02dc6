"""A member's connection to its node, which all its parts share. Times are seconds."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgpack

from vsync.client.events import Process, View
from vsync.client.membership import Membership
from vsync.errors import NotConnected, NotMember, RequestFailed
from vsync.helpers.shapes import COUNT, either, unpacked
from vsync.helpers.text import one_line
from vsync.replicas.entries import Entries
from vsync.services.states.kinds import DICTIONARY, REPLICA
from vsync.types.views import LAZY_DATA, MEMBER_DATA, is_member_data

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.004, 0.25  #: before a request is repeated
NOTICES_KEPT = 100
CONTENDED = ("busy", "overtaken")  #: refusals of an upload because of another one, which are no failures

Place = tuple[int, int, int]
NOWHERE: Place = (0, 0, 0)
#: How new a snapshot file is: its cluster, epoch and length, and whether it is an export.
Rank = tuple[str, Place, int, bool]
Answer = Mapping[str, Any]
_DATA = (COUNT, either(None, (str, (COUNT, COUNT, COUNT), COUNT, bool)), ...)


class Machine(NamedTuple):
    """The functions of the program."""

    apply: Callable[[bytes], Any]
    save: Callable[[], bytes | Iterable[bytes]]
    load: Callable[[bytes], object]

    @property
    def entries(self) -> Entries | None:
        """The state, if it is the library's own dictionary."""
        return owner if isinstance(owner := getattr(self.apply, "__self__", None), Entries) else None

    @property
    def kind(self) -> str:
        """See ``vsync.services.states.kinds``."""
        return REPLICA if self.entries is None else DICTIONARY


class Peer(NamedTuple):
    """Another member."""

    process: Process
    version: int
    rank: Rank | None  #: of the file that it could import
    makes_offers: bool = False  #: Its library answers the questions of ``vsync.replicas.offers``.


def member_data(version: int, rank: Rank | None) -> bytes:
    """Return the data with which a member joins the group.

    It asks for lazy views, unless it has a file: the file of an equal member would be a sign of the state.
    """
    lazy = msgpack.unpackb(LAZY_DATA) if rank is None else None
    fields = version, rank, (), True, lazy  # the library of 0.7.0 demands the third one, and ignores the rest
    return MEMBER_DATA + bytes(msgpack.packb(fields))


def describe(processes: Iterable[Process]) -> str:
    """Name some members for people."""
    names = [f"{one_line(each.name)} (pid {each.pid} at node {each.node})".strip() for each in processes]
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")


class Link:
    """``writer`` identifies the member in the log. Unlike its session, it stays the same after a reconnection."""

    def __init__(self, group: Membership, machine: Machine, writer: bytes, on_again: Callable[[], None]) -> None:
        self.group, self.machine, self.writer, self.on_again = group, machine, writer, on_again
        self.now = 0.0
        self.due: float | None = None  #: when the member must act, even without an event
        self.obstacle = ""  #: what the node has last given as its reason for a delay
        self.progress = 0  #: counts the requests that have succeeded
        self.view: View | None = None
        #: By node and session. Other threads read it, so it is replaced, and never changed. Unless the member
        #: ``knows_peers``, it is empty, and all peers have the member's own version and no file.
        self.peers: dict[tuple[int, int], Peer] = {}
        self.notices: deque[tuple[int, str]] = deque(maxlen=NOTICES_KEPT)  #: for the log: level and text
        self.turn = 0  #: Answers count only in the turn in which they were asked for.

    @property
    def knows_peers(self) -> bool:
        """False while its views are lazy. The whole view comes before any message, such as its own next hint."""
        return self.view is not None and bool(self.view.members)

    def on_view(self, view: View | None) -> None:
        """Take a view of the group."""
        knew_peers, self.view, me = self.knows_peers, view, self.group.me
        if view is None or not view.members:
            self.peers = {}
            return
        peers = self.peers.copy()
        for process in view.left:
            peers.pop((process.node, process.session), None)
        for process in view.joined if knew_peers else view.members:
            key = process.node, process.session
            if key != (me.node, me.session) and process.data is not None and is_member_data(process.data):
                peers[key] = _peer(process, process.data)
        self.peers = peers

    def tell_others(self, *fields: object) -> None:
        """Send a message to the members. It is only a hint, so it is not stored, and may be lost."""
        with suppress(NotMember):  # it is leaving
            self.group._send_buffer.put(msgpack.packb(fields), "agreed")

    def reached(self, deadline: float) -> bool:
        """Return whether the deadline has come. If not, the member will act again when it does."""
        if self.now < deadline:
            self.due = deadline if self.due is None else min(self.due, deadline)
        return self.now >= deadline


class Asker:
    """Has at most one request under way, and pauses before the next one if the node has said to wait."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._asked: object | None = None
        self._turn = 0
        self._not_before, self._pause = 0.0, FIRST_PAUSE_S

    @property
    def is_asking(self) -> bool:
        """True while an answer is expected."""
        return self._asked is not None and self._turn == self._link.turn

    def is_free(self) -> bool:
        """True if a request may be sent now. Ask only if there is one to send."""
        return not self.is_asking and self._link.reached(self._not_before)

    def ask(
        self, verb: str, args: Answer, on_result: Callable[[Answer], None],
        on_refusal: Callable[[RequestFailed], None] | None = None,
    ) -> None:  # fmt: skip
        """Send a request. Without ``on_refusal``, one that is not merely a delay ends the member."""
        self._asked, self._turn = object(), self._link.turn
        self._link.group._ask_states(verb, args, partial(self._answered, self._asked, on_result, on_refusal))

    def cancel(self) -> None:
        """Ignore the answer."""
        self._asked = None

    def pause(self) -> None:
        """Delay the next request, for longer each time."""
        self._not_before, self._pause = self._link.now + self._pause, min(2 * self._pause, LONGEST_PAUSE_S)

    def _answered(
        self, asked: object, on_result: Callable[[Answer], None],
        on_refusal: Callable[[RequestFailed], None] | None, result: Answer, error: Exception | None,
    ) -> None:  # fmt: skip
        link = self._link
        if asked is not self._asked or not self.is_asking:
            return
        self._asked = None
        if error is None:
            link.obstacle, link.progress, paused_until = "", link.progress + 1, self._not_before
            on_result(result)
            if self._not_before == paused_until:
                self._pause = FIRST_PAUSE_S
            return
        self.pause()
        if isinstance(error, NotConnected):  # the stream raises it
            return
        if not isinstance(error, RequestFailed):
            raise error
        if error.code in ("again", "gone", "not_member"):
            link.on_again()
        elif error.code in ("wait", "backpressure"):
            link.obstacle = error.message
        elif on_refusal is None or error.code == "denied":
            raise error
        else:
            link.obstacle = error.message if error.code in ("busy", "save_first") else ""
            on_refusal(error)


def _peer(process: Process, data: bytes) -> Peer:
    try:
        version, rank, *more = unpacked(data[len(MEMBER_DATA) :], _DATA)
    except (ValueError, TypeError):
        return Peer(process, 0, None)
    return Peer(process, version, rank, more[1:2] == [True])
