"""How much new work a node takes from its clients between two visits of the token. Pure.

Every member has to deliver what a visit sends before it can handle the token again. A count that suits a fast CPU
would stall a ring of slow ones for so long that the roll call excludes a healthy node. So the node measures what
its clients' work costs, at whichever member that is, and derives an *allowance* from it:

1. A service says how much new work a request brings (``Service.new_work``). The release of a single lock, and
   all that keeps or recovers a lock, bring none. They wait here only behind earlier requests of their own session.
   A request that has needed no message costs nothing, because the token never waits for more than one turn of the
   event loop. Work that no request brings, such as a timeout, counts too (``Host.takes_turn``).
2. When the allowance is spent, new work waits here. Each visit renews the allowance, except for the work that it
   has left in the send queue. Otherwise work would pile up behind a large message, and then leave in one visit.
   The user who has got least goes first, and the sessions of a user take turns.
3. If the time between two visits exceeds the target, the allowance shrinks to what would have fitted, but never
   below ``LEAST``. If it is spent in less time, it grows. An idle ring rests for longer than the target, so every
   burst begins with short visits. That matters, because the roll call forgives only a few long ones.
4. Forwarded messages do not wait for the token, so the members work them off while it rests. As long as nothing
   waits for it, the allowance refills at the rate that the last visit has shown. Otherwise a steady caller would
   keep the token rotating. A member's backlog still cannot exceed one allowance, unless it has become slower.
5. A stalled ring renews the allowance too. If overload cannot be the cause, the node takes what a user may have
   queued, so that timeouts and tries get the same answers in a failure as on an idle node.

The quickest rotation of the ring counts as the delay of the network, which less work would not shorten.
``UnderWay`` stops reading the sessions of a user who has too many requests here.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from itertools import takewhile
from typing import NamedTuple

from vsync.ring import Engine
from vsync.types import limits

LEAST = 16
#: Of ``Timing.hold``. The roll call tolerates the delays of an idle ring, but the work is known only afterwards,
#: and the kernel stops a daemon with a CPU limit for up to 100 ms at a time.
TARGET = 1 / 3
#: The range of ``window``. A larger one would delay the releases behind it if the node suddenly became slow.
LEAST_WINDOW, MOST_WINDOW = 4, 256
RECENT_US = 2_000_000  #: for so long, a question for a window counts, and a request that had to wait
_UNKNOWN = 1 << 62


class Waiting(NamedTuple):
    """A request, or the end of a session, that the services have not seen yet. Or see ``Host.takes_turn``."""

    user: int
    work: int
    handle: Callable[[int], None]  #: takes the time
    is_request: bool = True  #: it comes from the client, and so counts in ``UnderWay``


class Admission:
    """The allowance of one node, and the requests that wait for it.

    A session in ``waiting`` has at least one entry. It is in ``_exempt`` if the first brings no work, and otherwise
    in ``_turns``.
    """

    def __init__(self) -> None:
        self.allowance = LEAST
        self.left = LEAST  #: what remains of it. The core spends the work that it passes on
        self._rate = 0  #: the work that the ring has been seen to finish within the target
        self.refilled = 0  #: since the last visit
        self.waiting: dict[int, deque[Waiting]] = {}  #: by session, or its complement for ``Host.takes_turn``
        self._exempt: deque[int] = deque()
        self._was_exempt = False  #: the entry that was taken last
        self._turns: dict[int, deque[int]] = {}  #: by user: its sessions, the next one first
        self._got: dict[int, int] = {}  #: by user: the work that was taken from here since nothing waited
        self._least_got = 0  #: at the last turn
        self._askers: OrderedDict[int, int] = OrderedDict()  #: when each session last asked, oldest first
        self._is_alone = True  #: a ring of one can exclude nobody, and its token visits only for messages
        self._sent = 0  #: the work that the last visit has sent, so the present rotation shows its cost
        self._queued: deque[tuple[int, int]] = deque()  #: ``messages_tx`` when some work has left, and that work
        self._crowded_until = 0  #: a request has had to wait recently
        self._was_crowded = False  #: at the last visit
        self._visited_at = self._renewed_at = self._refilled_at = 0
        self._quickest = _UNKNOWN

    def has_allowance(self) -> bool:
        """True if new work may be passed on."""
        return self.left > 0 or self._is_alone

    def spend(self, work: int, engine: Engine, now: int) -> None:
        """Count the work of a request that has been passed on."""
        if self._rate:
            target = int(TARGET * engine.timing.hold)
            earned = (now - self._refilled_at) * self._rate // target
            self._refilled_at += -(-earned * target // self._rate)
            if earned and not (self.waiting or engine.queue):
                gain = max(min(earned, self.allowance - self.left), 0)
                self.left += gain
                self.refilled += gain
        self.left -= work
        if work and (engine.queue or engine.pieces):
            self._queued.append((engine.counters["messages_tx"] + len(engine.queue) + bool(engine.pieces), work))

    def must_wait(self, session: int, work: int) -> bool:
        """Decide about a request while the allowance is spent, or while others wait."""
        return session in self.waiting or (work > 0 and not self._is_alone)

    def add(self, session: int, entry: Waiting, now: int) -> None:
        """Let a request wait."""
        self._crowded_until = now + RECENT_US
        queue = self.waiting.setdefault(session, deque())
        queue.append(entry)
        if len(queue) == 1:
            self._line_up(session)

    def is_due(self) -> bool:
        """True if ``take`` may be called."""
        return bool(self._exempt or (self._turns and self.has_allowance()))

    def take(self) -> Waiting:
        """Remove and return the entry whose turn it is."""
        has_turn = self._turns and self.has_allowance()
        self._was_exempt = bool(self._exempt) and not (has_turn and self._was_exempt)  # neither may starve
        if self._was_exempt:
            session = self._exempt.popleft()
        else:
            user = min(self._turns, key=self._got.__getitem__)
            session = self._turns[user].popleft()
            if not self._turns[user]:
                del self._turns[user]
            self._least_got = self._got[user]
            self._got[user] += self.waiting[session][0].work
        entry = self.waiting[session].popleft()
        if self.waiting[session]:
            self._line_up(session)
        else:
            del self.waiting[session]
        if not self.waiting:
            self._got.clear()
        return entry

    def _line_up(self, session: int) -> None:
        first = self.waiting[session][0]
        if first.work:  # a user saves nothing up while it asks for nothing
            self._got[first.user] = max(self._got.get(first.user, 0), self._least_got)
        (self._turns.setdefault(first.user, deque()) if first.work else self._exempt).append(session)

    def window(self, session: int, now: int) -> int:
        """Return how many new requests a session may send before it asks again.

        The sessions that ask share the largest window, because a slow node may spend its time on reading alone.
        While requests have to wait here, they share two visits, so that the next ones arrive in time.
        """
        self._askers.pop(session, None)
        self._askers[session] = now
        while self._askers[oldest := next(iter(self._askers))] < now - RECENT_US:
            del self._askers[oldest]
        share = MOST_WINDOW // len(self._askers)
        if now < self._crowded_until:
            share = min(share, 2 * self.allowance // (len(self.waiting) + 1))
        return max(share, LEAST_WINDOW)

    def view_installed(self, is_alone: bool) -> None:
        """Begin again, because a new member may be slower."""
        self.allowance = self.left = LEAST
        self._is_alone, self._quickest, self._rate = is_alone, _UNKNOWN, 0

    def visit(self, engine: Engine, now: int) -> None:
        """The token was here: adapt the allowance, and renew it."""
        ring, unsent = engine.ring, self._unsent_work(engine) if self._queued else 0
        sent = max(self.allowance - self.left - unsent, 0)
        if engine.lease_basis is not None:
            self._quickest = min(self._quickest, ring.last_accepted - engine.lease_basis)
        took, target = max(now - self._visited_at - self._quickest, 1), int(TARGET * engine.timing.hold)
        self._was_crowded = now < self._crowded_until
        if took > target or self.left <= 0:
            fits = max(sent + self.refilled, self._sent) * target // took
            if unsent and took <= target:  # little may have left, but that was not for lack of time
                fits = max(fits, self.allowance)
            may_grow = (took <= target or self.refilled > 0) and not ring.alone
            most = self.allowance + (self.allowance + 1) // 2 if may_grow else self.allowance
            self.allowance = max(min(fits, most), LEAST)
            self._rate = min(fits, self.allowance)
        self._sent, self.left, self._visited_at, self._renewed_at = sent, self.allowance - unsent, now, now
        self.refilled, self._refilled_at = 0, now

    def _unsent_work(self, engine: Engine) -> int:
        if not (engine.queue or engine.pieces):
            self._queued.clear()  # the counter misses the messages that were withdrawn
        while self._queued and self._queued[0][0] <= engine.counters["messages_tx"]:
            self._queued.popleft()
        return sum(work for _, work in self._queued)

    def renew_if_stalled(self, engine: Engine, now: int) -> None:
        """Renew the allowance if no token comes. The ring's own timers fire often enough for that."""
        if now - self._renewed_at >= engine.timing.token_retransmit:
            self.left, self._renewed_at = self.allowance if self._was_crowded else limits.POSTPONED, now

    def queue_share(self) -> int:
        """Return how many messages a user may have in the send queue. This also shortens a visit of releases."""
        return min(4 * self.allowance, limits.MESSAGES) if self._was_crowded else limits.MESSAGES


# -- under way -------------------------------------------------------------------------------------------------
# Each user's share of the send queue. Pure.
#
# A session that submits a message beyond its user's share is *held*: the node takes no more of its requests until
# the messages ahead of that one have left. So an overload waits in the sockets of those who cause it, and the queue
# stays short for all others. A *place* is the number of messages that the node has submitted before.
#
# Requests that wait for their admission, or that a service has postponed, have a share too. A session beyond it is
# held until its user's share has room again, and no service has postponed inputs. The requests that other users
# have waiting for admission must not count, or a greedy user would keep the renewals of all from being read.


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
