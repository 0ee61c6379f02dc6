"""Which of the links to a peer to use. Pure: time is an argument, in µs.

Pings measure each link. A link over which something was sent is pinged within a tenth of a second, an unused one
every other second. The reply takes the same link, so a link counts only if it works in both directions::

    DOWN ──enough replies in a row──▶ UP ◀──a reply── SUSPECT ──four pings in a row without reply──▶ DOWN
                                       └──a ping without a reply in time──▶ ▲

The first link by order that is up is used. While one before it is suspect, both are used: a frame that comes twice
costs little, and one that comes late is what redundant links are there to prevent. When no link is up all are used.
A link that drops large packets is *avoided*: it comes last in that order.

A link that fails to one peer may fail to others, too. So it is suspect for all of them until they reply. This node
also tells its peers (``take_fallen``), so that a message that passes several nodes does not wait for each of them
to notice.

A link that went down needs two replies in a row to come up again, and twice as many each time it fails within half
a minute. Only replies in time count: a link that is late is not fit for use.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from vsync.types.status.node import LinkHealth

HISTORY = 100  #: pings that the loss is computed over
_MASK = (1 << HISTORY) - 1
MISSES = 4  #: pings without a reply in a row: the link is down
NEED = 2  #: replies in a row: the link is up again
MAX_NEED = 32
STEADY_US = 30_000_000  #: after this time up, earlier failures are forgotten
BUSY_US = 250_000  #: for this time after a frame was sent to it a peer counts as busy
MAX_PATIENCE_US = 400_000
_APART = 0x9E3779B1  # keeps the numbers of pings to different peers far apart
NEVER = 1 << 62


class LinkState(Enum):
    """See the picture above."""

    UP = "up"
    SUSPECT = "suspect"
    DOWN = "down"


@dataclass(frozen=True, slots=True)
class LinkTiming:
    """Time between two pings of a link in µs, by its state and by whether the peer is sent to; and how long a reply
    may take.
    """

    busy: int = 100_000  #: the link is in use, and something was sent since the last ping
    idle: int = 2_000_000
    suspect: int = 50_000  #: of a busy peer; else ``idle``
    down: int = 250_000  #: the same
    answer: int = 60_000  #: added to it: four times the usual round trip
    touch: int = 0  #: send to a busy peer this often, as the port of a dead one refuses; 0: do not


class Link:
    """One link to one peer."""

    def __init__(self, index: int, now: int, timing: LinkTiming, node: int = 0) -> None:
        self.index = index
        self.timing = timing
        self.state = LinkState.DOWN
        self.avoided = False
        self.rtt_us = 0  #: smoothed
        self.sent = self.answered = self.downs = 0
        self.asked_at = NEVER  #: of the oldest ping without a reply
        self.last = now - timing.idle  #: when the last ping was sent
        self.good_since = now  #: what was sent before this time has arrived
        self.up_since = now
        self.misses = self.streak = 0
        self.fell = False  # it was up until now
        self.need = 1  # the very first reply is enough
        self.pings: dict[int, int] = {}  #: those without a reply: number -> sent at
        self._asked = node * _APART & 0xFFFFFFFF
        self._history = self._known = 0

    @property
    def loss(self) -> float:
        """The share of the last hundred pings that got no reply in time."""
        return self._history.bit_count() / self._known if self._known else 0.0

    @property
    def patience(self) -> int:
        """How long a reply may take."""
        return min(self.timing.answer + 4 * self.rtt_us, MAX_PATIENCE_US)

    def ping(self, now: int) -> int:
        """A ping is sent now. Return its number."""
        self._asked = (self._asked + 1) & 0xFFFFFFFF
        self.pings[self._asked] = now
        self.asked_at = min(self.asked_at, now)
        self.last = now
        self.sent += 1
        return self._asked

    def has_asked(self, number: int) -> bool:
        """True if one of the last pings had this number, answered or not."""
        return (self._asked - number) & 0xFFFFFFFF < HISTORY

    def unsent(self, number: int) -> None:
        """That ping found no connection, or a full queue.

        If the link is down, that says nothing. If it is up its queue is full, and the ping counts as lost in time.
        """
        if self.state is LinkState.DOWN and self.pings.pop(number, None) is not None:
            self.sent -= 1
            self._oldest()

    def pong(self, number: int, now: int) -> bool:
        """A reply has come. Return false if its ping is unknown or was sent too long ago."""
        asked = self.pings.pop(number, None)
        if asked is None:
            return False
        self._oldest()
        rtt = max(0, now - asked)
        if rtt > self.patience:
            self._miss(now)
            return False
        self.rtt_us = rtt if not self.answered else (7 * self.rtt_us + rtt) // 8
        self.answered += 1
        self._record(0)
        self.misses = 0
        self.good_since = max(self.good_since, asked)
        self.streak += 1
        if self.state is LinkState.SUSPECT or (self.state is LinkState.DOWN and self.streak >= self.need):
            if self.state is LinkState.DOWN:
                self.up_since = now
            self.state = LinkState.UP
        return True

    def expire(self, now: int) -> None:
        """Count the pings as lost whose replies are overdue."""
        patience = self.patience
        while now - self.asked_at > patience:
            del self.pings[next(iter(self.pings))]
            self._oldest()
            self._miss(now)

    def down(self, now: int) -> None:
        """The link certainly does not work."""
        self.pings.clear()
        self.asked_at = NEVER
        self.misses = self.streak = 0
        if self.state is not LinkState.DOWN:
            steady = now - self.up_since >= STEADY_US
            self.fell = self.state is LinkState.UP
            self.need = NEED if steady or self.need < NEED else min(2 * self.need, MAX_NEED)
            self.state = LinkState.DOWN
            self.downs += 1

    def excuse(self, now: int) -> None:
        """This process stood still. Replies may wait in its own buffers, so their time begins now."""
        self.pings = dict.fromkeys(self.pings, now)
        self._oldest()

    def _miss(self, now: int) -> None:
        if self.answered:  # before the first reply the peer was not there
            self._record(1)
        self.streak = 0
        self.misses += 1
        if self.state is LinkState.UP:
            self.state = LinkState.SUSPECT
            self.fell = True
        elif self.state is LinkState.SUSPECT and self.misses >= MISSES:
            self.down(now)

    def _record(self, lost: int) -> None:
        self._history = (self._history << 1 | lost) & _MASK
        self._known = min(self._known + 1, HISTORY)

    def _oldest(self) -> None:
        self.asked_at = next(iter(self.pings.values()), NEVER)


class PeerLinks:
    """The links to one peer. ``use`` says which to send on; it may change with every call."""

    def __init__(self, count: int, now: int, timing: LinkTiming | None = None, node: int = 0) -> None:
        self.timing = timing or LinkTiming()
        self.links = [Link(index, now, self.timing, node) for index in range(count)]
        self.use: tuple[int, ...] = tuple(range(count))
        self._busy_until = 0
        self._unproven = False  # something was sent, and no ping after it
        self._touch_at = NEVER
        self.deadline = now  #: when ``tick`` should be called
        self._doubt: tuple[tuple[int, ...], int] | None = None

    @property
    def alive(self) -> bool:
        """True if any link works."""
        return any(link.state is not LinkState.DOWN for link in self.links)

    def keep(self, link: Link) -> None:
        """Go on with what is known of a link from before the peer's addresses changed."""
        link.timing = self.timing
        self.links[link.index] = link

    def busy(self, now: int) -> None:
        """Something is being sent to the peer. One call after each ``tick`` is enough."""
        self._busy_until = now + BUSY_US
        self._unproven = True
        if self.timing.touch:
            self._touch_at = now + self.timing.touch
        self._schedule(now)

    def touch(self, now: int) -> bool:
        """True if a frame should be sent over the links in use only to see whether the port refuses it."""
        if now < self._touch_at:
            return False
        self._touch_at = now + self.timing.touch
        if self._touch_at > self._busy_until:
            self._touch_at = NEVER
        self._schedule(now)
        return True

    def tick(self, now: int) -> list[tuple[int, int]]:
        """Judge the links. Return the pings to send: (link, number)."""
        self._excuse(now)
        for link in self.links:
            link.expire(now)
        self._choose()
        pings = []
        for link in self.links:
            if now - link.last >= self._interval(link, now):
                pings.append((link.index, link.ping(now)))
        if all(self.links[index].last == now for index in self.use):
            self._unproven = False
        self._schedule(now)
        return pings

    def pong(self, link: int, number: int, now: int) -> None:
        """A reply came over ``link``. One that makes no sense is ignored."""
        if link < len(self.links):
            self._excuse(now)
            if self.links[link].pong(number, now):
                self._choose()
                self._schedule(now)

    def made(self, link: int, now: int) -> None:
        """The link has a connection again: ping it at once."""
        self.links[link].last = now - self.timing.idle
        self.deadline = now

    def broke(self, link: int, now: int) -> None:
        """The link has no connection any more."""
        self.links[link].down(now)
        self._choose()
        self._schedule(now)

    def avoid(self, link: int, avoided: bool, now: int) -> None:
        """Prefer all other links to this one, or give it its place back."""
        self.links[link].avoided = avoided
        self._choose()
        self._schedule(now)

    def suspect(self, link: int, now: int) -> None:
        """Another node has trouble with this link. Ping it at once, and do not rely on it before the reply."""
        if link < len(self.links) and self.links[link].state is LinkState.UP and link in self.use:
            self.links[link].state = LinkState.SUSPECT
            self.made(link, now)
            self._choose()

    def take_fallen(self) -> list[int]:
        """Return, once, the links that have just failed while another one to this peer still works."""
        fallen = [link.index for link in self.links if link.fell]
        for index in fallen:
            self.links[index].fell = False
        return fallen if any(link.state is LinkState.UP for link in self.links) else []

    def take_doubt(self) -> tuple[tuple[int, ...], int] | None:
        """Return, once after a change: the links that are newly in use, and since when the former ones may have
        lost frames.
        """
        doubt, self._doubt = self._doubt, None
        return doubt

    def rows(self) -> list[LinkHealth]:
        """Return the links for the status: times in µs, loss in percent."""
        return [
            {
                "link": link.index,
                "state": link.state.value,
                "used": link.index in self.use,
                "rtt_us": link.rtt_us if link.answered else None,
                "loss": round(100 * link.loss, 1),
                "pings": link.sent,
                "downs": link.downs,
            }
            for link in self.links
        ]

    def _excuse(self, now: int) -> None:
        """If ``tick`` comes late this process stood still, and so did its measuring of replies."""
        if now - self.deadline > self.timing.answer // 2:
            for link in self.links:
                link.excuse(now)
            self.deadline = now

    def _choose(self) -> None:
        before, links = self.use, self.links
        ranked = sorted(links, key=lambda link: link.avoided)
        first = next((place for place, link in enumerate(ranked) if link.state is LinkState.UP), None)
        if first is None:
            use = tuple(range(len(links)))
        else:
            suspects = [link.index for link in ranked[:first] if link.state is LinkState.SUSPECT]
            use = (*suspects, ranked[first].index)
        if use != before:
            self.use = use
            if new := tuple(i for i in use if i not in before):
                self._doubt = (new, min(links[i].good_since for i in before))

    def _interval(self, link: Link, now: int) -> int:
        timing = self.timing
        if link.state is LinkState.UP:
            return timing.busy if self._unproven and link.index in self.use else timing.idle
        if now >= self._busy_until:
            return timing.idle
        return timing.suspect if link.state is LinkState.SUSPECT else timing.down

    def _schedule(self, now: int) -> None:
        due = (min(k.last + self._interval(k, now), k.asked_at + k.patience + 1) for k in self.links)
        self.deadline = min(self._touch_at, *due)
