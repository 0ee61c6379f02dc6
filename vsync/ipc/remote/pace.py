"""When a remote client asks for its lease, and when it looks for another node. Pure. Times are in µs.

**A session renews as slowly as its locks allow.** An ordinary lock is valid only as long as the lease, so its
session asks eight times per lease. Any other session *rests*: it asks just often enough for its lease to continue.

**A session is not given up before there is a better one.** If the whole cluster stalls, its locks and its places in
queues continue as soon as the ring does, whereas a crowd that reconnects delays the recovery. So a session with
something to lose stays open while its owner searches.

The reader calls ``answered``. All other methods that write a field are called by the tunnel's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Protocol

from vsync.ipc.remote.lease import Answer

ASKS_PER_LEASE = 8  #: of a session that does not rest
SEARCHES_PER_LEASE = 4  #: at most, just before a kept lock expires


class Owner(Protocol):
    """What ``Pace`` has to know about the user of a session; see ``Channel``."""

    needs_lease: Callable[[], bool]
    worth_until: Callable[[], int | None]
    may_leave: Callable[[], bool]


class Step(Enum):
    """What to do about the node."""

    STAY = auto()
    SEARCH = auto()  #: try to open a session that has a lease, and retain this one meanwhile
    CLOSE = auto()


class Pace:
    """The timers of one remote session. ``jitter`` returns a random number from 0 up to 1."""

    def __init__(self, owner: Owner, answer: Answer, now: int, jitter: Callable[[], float]) -> None:
        self.answer = answer  #: the latest one that the reader has handled
        self.asked = self.heard = now
        self.rests = False
        self._owner, self._jitter = owner, jitter
        self._had_lease = answer.asked  #: the last request that was not refused
        self._round_trip = max(now - answer.asked, 0)  #: the shortest, so that overload does not raise the pace
        self._review_at = 0  #: by then the program has handled the latest frames, which may have granted a lock
        self._woken_at = 0  #: when a frame of the node last interrupted a rest
        self._search_at = 0  #: 0 while the node serves the session

    # -- renewing

    @property
    def interval(self) -> int:
        """The time between two requests of a session that does not rest."""
        return self.answer.lease // ASKS_PER_LEASE

    def should_ask(self, now: int, has_request: bool, has_news: bool, is_unread: bool) -> bool:
        """Return True if a request for the lease must be sent now, and count it as sent.

        ``has_request``: the program sends something. ``has_news``: a reply or a push has just arrived.
        ``is_unread``: the program has not read all of those. Any of them may concern a new lock. The request must
        leave before the program gets the news, because it shows that a waiter was alive at its grant (M12).
        """
        has_traffic, age = has_request or has_news, now - self.asked
        if has_traffic:
            self._review_at = now + self.interval
        if age < self.interval:
            return False
        if has_news and self.rests and age > 2 * self.interval:
            self._woken_at = now
        self.rests = not (is_unread or self._owner.needs_lease())
        if self.rests and not has_traffic and age < self._pause():
            return False
        self.asked = now
        return True

    def would_oversleep(self, now: int) -> bool:
        """True if ``should_ask`` must learn of a request that is sent now, because it may end the rest."""
        return self.rests and self._review_at <= now

    def _pause(self) -> int:
        """Return the time between two requests. The reply must arrive before the lease expires."""
        return max(self.answer.idle_pause - self._round_trip, self.interval) if self.rests else self.interval

    def is_waking(self) -> bool:
        """True from a frame that interrupts a rest until the next lease. Little may be left of the old one."""
        return self.answer.asked < self._woken_at

    def answered(self, answer: Answer, now: int) -> None:
        """The reader has found a lease or a refusal."""
        if not _is_refusal(answer):
            self._had_lease = answer.asked
            self._round_trip = min(self._round_trip, max(now - answer.asked, 0))
        self.answer = answer

    def next_deadline(self, now: int) -> int:
        """Return when ``should_ask`` and ``step`` must be called at the latest."""
        others = self._review_at if self.rests else 0, self._search_at or self._unserved_from()
        return min([self.asked + self._pause(), *(time for time in others if time > now)])

    # -- leaving

    def is_silent(self, now: int) -> bool:
        """True if nothing has arrived for the timeout."""
        return now - self.heard > self.answer.timeout

    def is_unserved(self, now: int) -> bool:
        """True if the node has been silent, or has refused the lease, for the timeout."""
        return now >= self._unserved_from()

    def _unserved_from(self) -> int:
        answer = self.answer
        return (min(self.heard, self._had_lease) if _is_refusal(answer) else self.heard) + answer.timeout + 1

    def leaves_refusing_node(self, has_choice: bool) -> bool:
        """True if the latest answer closes the session. That applies only if its owner does not search.

        The timestamps of the requests measure the time, so that stalls of the program do not count.
        """
        answer, owner = self.answer, self._owner
        is_overdue = _is_refusal(answer) and answer.asked - self._had_lease > answer.timeout
        return is_overdue and owner.worth_until() is None and (has_choice or owner.may_leave())

    def step(self, now: int) -> Step:
        """Decide about the node. All frames that have arrived must have been noted in ``heard``."""
        if not self.is_unserved(now):
            self._search_at = 0
            return Step.STAY
        until, timeout = self._owner.worth_until(), self.answer.timeout
        if until is None:
            return Step.CLOSE if self.is_silent(now) else Step.STAY
        if now >= until and now - self.heard > 2 * timeout:  # the program must learn that it is cut off
            return Step.CLOSE
        self._search_at = self._search_at or self._first_search(until)
        if now < self._search_at:
            return Step.STAY
        self._search_at = now + self._search_pause(until - now)
        return Step.SEARCH

    def _first_search(self, until: int) -> int:
        """Spread the clients of a node over up to a lease, but only over time that their locks can spare."""
        earliest = self._unserved_from()
        spare = until - earliest - self.answer.timeout
        return earliest + int(self._jitter() * min(max(spare // 2, 0), self.answer.lease))

    def _search_pause(self, remaining: int) -> int:
        """Each search costs all nodes a handshake, so they are frequent only when a lock is about to expire."""
        answer = self.answer
        urgent = min(max(remaining // 2, answer.lease // SEARCHES_PER_LEASE), answer.timeout)
        return int((urgent if remaining > 0 else answer.timeout) * (1 + self._jitter()) / 2)


def _is_refusal(answer: Answer) -> bool:
    """Generation 0 means that the node has no service with leases."""
    return not answer.span and bool(answer.generation)
