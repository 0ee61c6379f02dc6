"""The cached locks of this node's clients, and when the node takes them back.

An idle lock must look like a free one. So the node takes a cached lock back before anybody requests its name or
looks at it. It does not ask the client, but reads the idle page (``dlm.protocol.idle_page``). An idle lock is
released. One in use becomes an ordinary lock, which its client releases.

On a private name that takes no message. On a shared name the other nodes hear the result as UNLOCK or IN_USE; until
then ``dlm.table.grants.resource`` applies.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from dlm.node.locks.handles import Handle, Request, Sessions
from dlm.node.locks.operations import Operations
from dlm.node.locks.private_names import PrivateNames
from dlm.node.locks.replies import Replies
from dlm.protocol import idle_page
from dlm.protocol.modes import COMPATIBLE, EX, NL, NONE, fences_of
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.grants.lock import Key
from dlm.table.turn_budget import ITEM_COST
from vsync.service import SharedMemory

CACHED_FOR_US = 10_000_000  #: after its request
MOST = 8192  #: cached locks of one node; of more, the oldest are taken back
AT_ONCE = 128  #: taken back in one turn

HandleId = tuple[int, int]  #: session and handle
Uses = dict[tuple[bytes, Key], tuple[int, int]]  #: by name and lock: fencing token and start of its present use


class _Offer(NamedTuple):
    """A lock that its client may cache. It may have ended since."""

    key: bytes
    since: int
    page: SharedMemory
    beside: tuple[bool, ...]  #: by mode: it stays cached beside such a request
    flags: int  #: of its request
    idle: bool = False  #: ``forbid_uses`` has found it idle


_ALONE = (False,) * len(COMPATIBLE)


class CachedLocks:
    """The cached locks of one node's clients."""

    def __init__(
        self, replica: Replica, sessions: Sessions, replies: Replies, private: PrivateNames, operations: Operations
    ) -> None:
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._private = private
        self._operations = operations
        self._offers: OrderedDict[HandleId, _Offer] = OrderedDict()  #: oldest first
        self.names: dict[bytes, dict[HandleId, _Offer]] = {}  #: the same by name
        self.uses: Uses = {}  #: where the table has only the first use; some of these locks have ended
        self.marks: dict[int, dict[int, int]] = {}  #: by session and slot: broken locks whose marks must stay
        self.in_the_way = replies.callbacks.cached
        self.cached_for = CACHED_FOR_US  #: µs; the simulator draws others
        replica.schedule.add(Stage.LOCKS, self, "in_the_way", lambda: replica.now, self._take_back_blocking)
        replica.schedule.add(Stage.LOCKS, self, "_offers", self._next_expiry, self._take_back_old, quiet=True)

    # -- requests

    def may_cache(self, session: int, key: bytes, on_purpose: bool) -> bool:
        """True if a new lock may be cached. Unless the program has asked for that, the name must be private and
        free: then the lock keeps no value block alive, and no other lock has fencing tokens between its own.
        """
        if self._sessions[session].who.shared is None or session in self.marks:
            return False
        return on_purpose or ((resource := self._private.local(key)) is not None and not resource.locks)

    def offer(self, session: int, h: int, key: bytes, request: Request, on_purpose: bool) -> None:
        """Let the client cache the lock that it is requesting."""
        page = self._sessions[session].who.shared
        assert page is not None
        self.take_back((session, idle_page.occupant(page, h)))
        self._withdraw((session, h))
        if key in self.names:
            self._take_back_unused(session, key, page)
        if len(self._offers) >= MOST:
            self.take_back(next(iter(self._offers)))
        offer = _Offer(
            key, self._replica.now, page, COMPATIBLE[request.mode] if on_purpose else _ALONE, request.flags
        )
        self._offers[session, h] = self.names.setdefault(key, {})[session, h] = offer
        idle_page.offer(page, h)

    def _take_back_unused(self, session: int, key: bytes, page: SharedMemory) -> None:
        """Readers do not displace each other. So the locks that a client has forgotten would pile up on a name."""
        for whose, h in list(self.names[key]):
            if whose == session and (idle_page.is_idle(page, h) or h not in self._sessions[session].handles):
                self.take_back((session, h))

    def decline(self, session: int, h: int) -> None:
        """Keep a client without shared memory from caching a lock: it hears that the lock is wanted."""
        self._replica.host.push(session, "dlm", "blocking", {"h": h, "mode": NL})

    # -- taking locks back

    def make_way(self, key: bytes, mode: int = EX) -> None:
        """Take back what a request in this mode must not find on a name; by default all."""
        if key in self.names:
            for which in [which for which, offer in self.names[key].items() if not offer.beside[mode]]:
                self.take_back(which)

    def of_session(self, session: int) -> None:
        """Take back those of one session. Its end would mark their value blocks as not valid."""
        found = self._sessions.get(session)
        if self._offers and found is not None and found.who.shared is not None and found.handles:
            for h in idle_page.occupants(found.who.shared):
                self.take_back((session, h))

    def of_lockspace(self, prefix: bytes = b"", mode: int = EX) -> Iterator[int]:
        """Steps of a job: ``make_way`` on the names of one lockspace, or of all."""
        for key in [key for key in self.names if key.startswith(prefix)]:
            self.make_way(key, mode)
            yield 2 * ITEM_COST

    def failure_started(self) -> None:
        """Where grants wait for a failure to be resolved, no further use may begin either."""
        for key in filter(self._replica.table.failures.affects, self.names):
            self.in_the_way.update(dict.fromkeys(self.names[key]))

    def forbid_uses(self, prefix: bytes) -> None:
        """Let no further use begin in a lockspace. This does not touch the table, which may be busy."""
        for which, offer in list(self._offers.items()):
            if offer.key.startswith(prefix) and idle_page.take_back(offer.page, which[1]):
                self._offers[which] = self.names[offer.key][which] = offer._replace(idle=True)

    def gone(self, prefix: bytes = b"") -> None:
        """The locks of a lockspace, or all, are gone from the table. For an idle one that is no loss."""
        for which in [which for which, offer in self._offers.items() if offer.key.startswith(prefix)]:
            if self._withdraw(which) and (handle := self._cached(which)) is not None:
                self._replies.forget(handle)

    def take_back(self, which: HandleId) -> None:
        """Release a cached lock if it is idle, else make it an ordinary one."""
        offer = self._offers.get(which)  # without one, its slot may be that of another lock by now
        idle, handle = self._withdraw(which), self._cached(which)
        if handle is None:
            return
        if idle:
            self._operations.unlock(handle, 0, 0, None)
            return
        if offer is not None:
            self._note_present_use(handle, offer)
        self._private.confirm_in_use(handle)

    def _withdraw(self, which: HandleId) -> bool:
        """Forbid further uses of a lock. True if it is idle."""
        offer = self._offers.pop(which, None)
        if offer is None:
            return False
        del self.names[offer.key][which]
        if not self.names[offer.key]:
            del self.names[offer.key]
        return idle_page.take_back(offer.page, which[1]) or offer.idle

    def _cached(self, which: HandleId) -> Handle | None:
        """Return the handle if its client has been granted it, and the table counts it as cached."""
        handle = self._sessions.find(*which)
        return handle if handle and handle.cached and handle.mode != NONE and not handle.ending else None

    def _note_present_use(self, handle: Handle, offer: _Offer) -> None:
        """Let people see the fencing token and the age of this use, not those of the first."""
        began, earlier = idle_page.present_use(offer.page, handle.h)
        if not earlier:
            return
        replica, who = self._replica, (self._replica.me, handle.session, handle.h)
        fence, began = handle.fence + min(earlier, fences_of(offer.flags) - 1), min(began, replica.now)
        resource = replica.table.local(handle.key)
        if resource is None:  # all copies of a shared name must stay alike
            self._forget_ended_uses()
            self.uses[handle.key, who] = fence, began
        elif (lock := resource.locks.get(who)) is not None:
            lock.since = max(began, lock.since)
            lock.fence = handle.fence = fence

    def _forget_ended_uses(self) -> None:
        """Check two uses for each new one, in turns. So a release need not look for its own."""
        for key, who in list(islice(self.uses, 2)):
            use, handle = self.uses.pop((key, who)), self._sessions.find(*who[1:])
            if handle is not None and handle.key == key:
                self.uses[key, who] = use

    def count_idle(self) -> int:
        """Return how many handles are idle at this moment."""
        idle = (which for which, offer in self._offers.items() if idle_page.is_idle(offer.page, which[1]))
        return sum(session in self._sessions and h in self._sessions[session].handles for session, h in idle)

    # -- time

    def _take_back_blocking(self, now: int) -> None:
        for which in list(islice(self.in_the_way, AT_ONCE)):
            del self.in_the_way[which]
            self.take_back(which)

    def _take_back_old(self, now: int) -> None:
        for _ in range(min(len(self._offers), AT_ONCE)):
            which, offer = next(iter(self._offers.items()))
            if offer.since + self.cached_for > now:
                break
            self.take_back(which)

    def _next_expiry(self) -> int:
        return next(iter(self._offers.values())).since + self.cached_for
