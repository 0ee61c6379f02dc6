"""The lease of a remote session. The two hosts share no clock, and a frame may be late by any time. Pure.

The client sends ``["lease", asked]`` with the time of its own clock. The node answers with a span that it counts
from the arrival of that request. The client counts it from ``asked``, which was earlier, and shortens it for the
drift of both clocks. So the client's deadline is never later than the node's. All times are in µs.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from vsync.errors import ProtocolError

DRIFT = (99, 101)  #: each clock may be off by 1 %


class Answer(NamedTuple):
    """What follows the word ``lease`` in a frame of the node."""

    asked: int
    generation: int
    span: int  #: 0: no lease
    lease: int  #: the longest span
    timeout: int  #: a session ends after so long a silence

    @classmethod
    def of(cls, frame: list[Any]) -> Answer:
        """Read a frame. Later releases may append fields. Raises ``ProtocolError``."""
        fields = frame[1:6]
        if len(fields) < 5 or not all(type(each) is int and each >= 0 for each in fields):
            raise ProtocolError("a lease must have five numbers")
        return cls(*fields)

    def is_news(self, told: Answer | None) -> bool:
        """False if it only lengthens a span that lasts until the client's next requests."""
        if self == told:  # as with most replies
            return False
        if told is None or self._replace(span=told.span) != told or self.span < told.span:
            return True
        return told.span < self.span and told.is_short

    @property
    def is_short(self) -> bool:
        """True if the client should hear of a longer span at once."""
        return self.span < self.lease * 3 // 4

    @property
    def idle_pause(self) -> int:
        """The time between two requests of a client without locks: its session stays open, and its lease runs."""
        return min(self.timeout // 3, self.lease * 2 // 3)

    @property
    def deadline(self) -> int:
        """By the client's clock."""
        return self.asked + self.span * DRIFT[0] // DRIFT[1] if self.span else 0


class Promise:
    """What a node has told one client."""

    def __init__(self) -> None:
        self.until = 0  #: the client may rely on its locks until then. It never falls: a later frame may be lost
        self._request: tuple[int, int] | None = None  # by the client's clock, and by the node's
        self._told = 0, 0  # generation and span of the last answer to that request
        self._last_granted = 0  # by the client's clock: the last request that got a span, or else the first one
        self._leased_until = 0  # the latest deadline that the node has had during the session

    def ask(self, asked: int, now: int) -> None:
        """A request has come."""
        if self._request is None:
            self._last_granted, self._leased_until = asked, now
        self._request, self._told = (asked, now), (0, 0)

    def answer(self, generation: int, deadline: int, lease: int, timeout: int, now: int) -> Answer | None:
        """Return what the client may be told of the node's lease. A request may be answered more than once.

        A shorter lease does not take back a span: the client has asked by the longer one, and is about to ask
        again.

        A client leaves when the requests of a whole ``timeout`` have been refused. A starved node reads them too
        slowly for that, and yet is never silent. So after that time without a lease, it also refuses the requests
        that it has not read yet. A refusal promises nothing.
        """
        if self._request is None:
            return None
        asked, came = self._request
        self._leased_until = max(self._leased_until, deadline)
        is_overdue = generation != 0 and now - self._leased_until > timeout
        if is_overdue:
            is_old_request = asked - self._last_granted <= timeout
            return Answer(asked + timeout + 1 if is_old_request else asked, generation, 0, lease, timeout)
        span = max(min(deadline - came, lease), 0)
        if deadline and generation == self._told[0]:
            span = max(span, self._told[1])
        if span:
            self._last_granted = asked
        self._told = generation, span
        self.until = max(self.until, came + span)
        return Answer(asked, generation, span, lease, timeout)
