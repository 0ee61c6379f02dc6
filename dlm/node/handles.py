"""The clients of this node: their sessions, lock handles and requests, and what former sessions have left.

A session may have a million locks that it does nothing with. A handle *at rest* – granted, and nothing is under way
about it – is kept as bytes, which take a third of the memory. Whoever asks for it gets an object again. The oldest
objects are packed, a few at a time, with each request and with each new handle (``pack``).
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple
from zlib import crc32

import msgpack

from dlm.modes import NONE
from dlm.table.lock import Effect
from dlm.table.lockspaces import DEFAULT, Space
from dlm.table.messages import Kind
from vsync.service import Credentials

__all__ = [
    "LOCKS_PER_NAME", "Handle", "HandleCounts", "Handles", "MultiLock", "Orphan", "Request", "Session", "Sessions",
]  # fmt: skip

LOCKS_PER_NAME = 2000  #: of one node, waiting ones included: all of them must fit into one PUBLISH message
OPEN = 64  #: handles of a session that are objects, if nothing is under way about them
AT_ONCE = 2  #: packed at a time, so that no request takes longer because there are many
BUCKETS = 1 << 16  #: with 10^7 locks there are some hundred in each

_PACK = msgpack.Packer().pack


@dataclass(slots=True, eq=False)
class Request:
    """A lock or convert request that has no reply yet."""

    kind: Kind
    rid: int
    mode: int
    flags: int
    value: bytes | None
    fails: bool = False  #: the caller prefers an error to waiting for quorum
    deadline: int = 0  #: local clock at which it gives up, 0: never
    timed_out: bool = False  #: it has given up, and the cancel is on its way


@dataclass(slots=True, eq=False)
class Handle:
    """One lock of one session. ``mode`` is what the client has been told that it holds."""

    session: int
    h: int
    key: bytes
    request: Request | None
    # What there is to know at rest follows, in the order of ``_packed``.
    xid: int = 0  #: the transaction it is for, 0 if none
    owner: int = 0  #: who in the session asks, for the search of deadlocks; 0: the session itself
    persistent: bool = False  #: stays when the session ends
    cached: bool = False  #: its client may keep it unused, and has not said otherwise
    mode: int = NONE
    fence: int = 0
    weight: int = 1  #: how many locks it counts for
    advised: int = NONE  #: the blocked mode that the client heard of last, since its last completion
    sent: bool = False  #: something of it is, or will be, in the table
    ending: bool = False  #: its unlock is on the way
    outcome: Effect | None = None  #: decided, but the client has no reply yet
    after: int = 0  #: it gets none before all members have this position of the table
    writes: bool = False  #: its end writes the value block
    unlock_rid: int = 0
    cancel_rid: int = 0
    blocking: int = NONE  #: a mode that it blocks, of which the client has still to hear: at most one
    multilock: MultiLock | None = None  #: the multi-lock it is a part of, until that has its reply

    @property
    def resting(self) -> bool:
        """True if the lock is granted and nothing is under way about it, nor awaited from its client."""
        asked = self.request or self.outcome or self.multilock or self.ending or self.unlock_rid or self.cancel_rid
        told = self.blocking != NONE or (self.cached and self.advised != NONE)
        return self.sent and self.mode != NONE and not asked and not told


class MultiLock:
    """The handles of one request for several locks, in the order of their names, until it has its reply.

    Only the first handle's request has a number that the client waits for. Those of the others have none (0), so
    replies to them are dropped.
    """

    __slots__ = ("handles", "keys")

    def __init__(self, handles: Sequence[Handle]) -> None:
        self.handles = list(handles)
        self.keys = tuple(handle.key for handle in handles)
        for handle in handles:
            handle.multilock = self

    @property
    def first(self) -> Handle:
        """The one whose request gets the reply."""
        return self.handles[0]

    def dissolve(self) -> list[Handle]:
        """The request is over; its handles go on by themselves, or end."""
        for handle in self.handles:
            handle.multilock = None
        return self.handles


class Handles:
    """The handles of a session by number, in the order in which they were added."""

    __slots__ = ("_all", "_open", "_session", "many")

    def __init__(self, session: int) -> None:
        self.many = False  #: some may be packed
        self._session = session
        self._all: dict[int, Handle | bytes] = {}
        self._open: deque[int] = deque()  #: the numbers of objects, oldest first; some may have ended

    def __len__(self) -> int:
        return len(self._all)

    def __contains__(self, h: object) -> bool:
        return h in self._all

    def add(self, handle: Handle) -> None:
        """One more. Callers must not use other handles of the session afterwards: they may be packed."""
        self._all[handle.h] = handle
        self._open.append(handle.h)
        self.many = len(self._open) > OPEN
        if self.many:
            self.pack()

    def get(self, h: int) -> Handle | None:
        """The handle with this number, if there is one."""
        found = self._all.get(h)
        return self._opened(h, found) if isinstance(found, bytes) else found

    def __getitem__(self, h: int) -> Handle:
        found = self._all[h]
        return self._opened(h, found) if isinstance(found, bytes) else found

    def pop(self, h: int) -> bool:
        """The handle has ended. True if there was one."""
        if self._open and self._open[-1] == h:
            self._open.pop()  # as is usual: so locks that are soon released push no other out
        return self._all.pop(h, None) is not None

    def values(self) -> Iterator[Handle]:
        """All that there are now, one by one, whatever becomes of them meanwhile."""
        return self.under(b"")

    def under(self, prefix: bytes) -> Iterator[Handle]:
        """Those whose names begin with ``prefix``."""
        for h, each in list(self._all.items()):
            if not isinstance(each, bytes):
                if each.key.startswith(prefix):
                    yield each
            elif each.startswith(prefix) and h in self._all:
                yield self[h]

    def busy(self) -> Iterator[Handle]:
        """All about which something is under way, and perhaps some others."""
        return iter([each for each in self._all.values() if not isinstance(each, bytes)])

    def pack(self) -> None:
        """Pack some of those at rest, the oldest first. See ``add``."""
        for _ in range(min(len(self._open) - OPEN, AT_ONCE)):
            h = self._open.popleft()
            handle = self._all.get(h)
            if isinstance(handle, Handle):
                if handle.resting:
                    self._all[h] = _packed(handle)
                else:
                    self._open.append(h)
        self.many = len(self._open) > OPEN

    def _opened(self, h: int, packed: bytes) -> Handle:
        handle = self._all[h] = _unpacked(self._session, h, packed)
        self._open.append(h)
        self.many = len(self._open) > OPEN
        return handle


def _packed(handle: Handle) -> bytes:
    """The name first, so that names can be looked for; then the lock; then the length of that."""
    whose = handle.xid, handle.owner, handle.persistent, handle.cached
    lock: bytes = _PACK((*whose, handle.mode, handle.fence, handle.weight, handle.advised))
    return b"%b%b%c" % (handle.key, lock, len(lock))


def _unpacked(session: int, h: int, packed: bytes) -> Handle:
    start = len(packed) - 1 - packed[-1]
    handle = Handle(session, h, packed[:start], None, *msgpack.unpackb(packed[start:-1]))
    handle.sent = True
    return handle


class HandleCounts:
    """How many locks this node has on each name, as far as a limit needs to know.

    An exact counter for each name would be a second index of all names, and most counters would be 1. So locks are
    counted in hash buckets, and single handles are looked at only when a bucket exceeds the limit.
    """

    __slots__ = ("_buckets", "total")

    def __init__(self) -> None:
        self._buckets = array("L", bytes(BUCKETS * array("L").itemsize))
        self.total = 0

    def __len__(self) -> int:
        return self.total

    def add(self, handle: Handle) -> None:
        """One more."""
        self._buckets[crc32(handle.key) % BUCKETS] += handle.weight
        self.total += handle.weight

    def remove(self, handle: Handle) -> None:
        """One less."""
        self._buckets[crc32(handle.key) % BUCKETS] -= handle.weight
        self.total -= handle.weight

    def has_room(self, handle: Handle, limit: int, known: Callable[[], Iterable[Handle]]) -> bool:
        """True if the name of this handle would not have more than ``limit`` locks with it.

        ``known``: all handles, but for those of sessions that are being closed. They are looked at only if the
        bucket is that full; what is not among them counts for the name.
        """
        after = self.total + handle.weight
        if after > limit:
            bucket = crc32(handle.key) % BUCKETS
            after = self._buckets[bucket] + handle.weight
        if after > limit:
            others = (each for each in known() if crc32(each.key) % BUCKETS == bucket and each.key != handle.key)
            after -= sum(each.weight for each in others)
        return after <= limit


class Session:
    """A local client."""

    __slots__ = ("caches_private", "handles", "spaces", "who")

    def __init__(self, number: int, who: Credentials) -> None:
        self.who = who
        self.spaces: dict[str, Space] = {DEFAULT.name: DEFAULT}  #: the lockspaces that it has open
        self.handles = Handles(number)
        self.caches_private = False  #: it caches locks although its program has not asked for that


class Orphan(NamedTuple):
    """A persistent lock whose session has ended: its name, and the process and user that had it."""

    key: bytes
    pid: int
    uid: int


class Sessions(dict[int, Session]):
    """Sessions by number."""

    def __init__(self) -> None:
        super().__init__()
        self.orphans: dict[tuple[int, int], Orphan] = {}  #: by the former session and handle
        self.counts = HandleCounts()  #: of all handles, also those of sessions that are being closed

    def handles(self) -> Iterator[Handle]:
        """All handles, in a fixed order."""
        for number in sorted(self):
            yield from self[number].handles.values()

    def busy(self) -> Iterator[Handle]:
        """All about which something is under way, and perhaps some others, in the same order."""
        return (handle for number in sorted(self) for handle in self[number].handles.busy())

    def find(self, session: int, h: int) -> Handle | None:
        """The handle with this number in a session, if there are both."""
        owner = self.get(session)
        return owner.handles.get(h) if owner is not None else None

    def add(self, handles: Sequence[Handle]) -> bool:
        """Take new handles, which share a request; or none of them, if there would be too many on a name."""
        if not all(self.counts.has_room(handle, LOCKS_PER_NAME, self.handles) for handle in handles):
            return False
        for handle in handles:
            self[handle.session].handles.add(handle)
            self.counts.add(handle)
        return True

    def remove(self, handle: Handle) -> None:
        """The handle has ended."""
        session = self.get(handle.session)
        if session is not None and session.handles.pop(handle.h):
            self.counts.remove(handle)
