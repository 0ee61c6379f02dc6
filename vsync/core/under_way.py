"""Each user's share of the send queue. Pure.

A session that submits a message beyond its user's share is *held*: the node takes no more of its requests until the
messages ahead of that one have left. So an overload waits in the sockets of those who cause it, and the queue stays
short for all others. A *place* is the number of messages that the node has submitted before.

Requests that wait for their admission, or that a service has postponed, have a share too. A session beyond it is
held until its user's share has room again, and no service has postponed inputs. The requests that other users
have waiting for admission must not count, or a greedy user would keep the renewals of all from being read.
"""

from __future__ import annotations

from collections import Counter, deque
from itertools import takewhile

from vsync.types import limits


class UnderWay:
    """The messages that requests have put behind others in the send queue."""

    def __init__(self) -> None:
        self.held: dict[int, int] = {}  #: sessions, each with the place that it waits for, lowest first
        self._messages: deque[tuple[int, int, int, int]] = deque()  #: place, user, bytes, weight
        self._used: dict[int, tuple[int, int]] = {}  #: by user: messages, bytes
        self.postponed: dict[int, int] = {}  #: by user: requests since the services last had none postponed
        self._unadmitted = Counter[int]()  #: by user: requests that wait in ``Admission`` now
        self._behind: dict[int, int] = {}  #: the sessions that are held for these two, with their users

    def add(
        self, session: int, uid: int, size: int, place: int, sent: int, weight: int = 1, share: int = 0
    ) -> None:
        """Count a message of ``size`` bytes ``weight`` times. ``sent`` messages have left the queue so far.

        ``share`` replaces the usual number of messages.
        """
        while self._messages and self._messages[0][0] <= sent:
            _, user, left, counted = self._messages.popleft()
            count, total = self._used[user]
            self._used[user] = count - counted, total - left
        if not self._messages:
            self._used.clear()
        self._messages.append((place, uid, size, weight))
        count, total = self._used.get(uid, (0, 0))
        self._used[uid] = count + weight, total + size
        if count + weight >= (share or limits.MESSAGES) or total + size >= limits.MESSAGE_BYTES:
            self.held.setdefault(session, place)

    def postpone(self, session: int, uid: int, place: int) -> None:
        """Count a request that its service will handle later."""
        self.postponed[uid] = self.postponed.get(uid, 0) + 1
        self._hold_if_full(session, uid, place)

    def await_admission(self, session: int, uid: int, place: int) -> None:
        """Count a request that its service has not seen yet."""
        self._unadmitted[uid] += 1
        self._hold_if_full(session, uid, place)

    def admitted(self, uid: int) -> None:
        """Such a request goes to its service."""
        self._unadmitted[uid] -= 1
        if not self._unadmitted[uid]:
            del self._unadmitted[uid]

    def _hold_if_full(self, session: int, uid: int, place: int) -> None:
        if self.postponed.get(uid, 0) + self._unadmitted[uid] >= limits.POSTPONED:
            self.held.setdefault(session, place)
            self._behind[session] = uid

    def caught_up(self) -> None:
        """No request is postponed any more."""
        self.postponed.clear()

    def release(self, sent: int) -> list[int]:
        """Return the sessions that may go on now that ``sent`` messages have left."""
        due = takewhile(lambda session: self.held[session] <= sent, self.held)
        free = [session for session in due if session not in self._behind or self._has_room(self._behind[session])]
        for session in free:
            del self.held[session]
            self._behind.pop(session, None)
        return free

    def _has_room(self, uid: int) -> bool:
        return uid not in self.postponed and self._unadmitted[uid] < limits.POSTPONED
