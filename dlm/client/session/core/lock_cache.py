"""The locks that a client keeps after their release: which ones, and with which fencing tokens.

Each such lock is an *entry*: used by one handle, idle, or ended. An idle lock can be taken again without a message,
if its lease is still valid. The node takes it back whenever it likes (``dlm.protocol.idle_page``), so the client
may just forget it. An entry belongs to one thread or task, as deadlock detection goes by owners.

Each use has a fencing token of its own: the node reserved a block of them at the grant, and those of the next
holder are higher. When the block is used up the lock is requested again, with a block of twice the size; with half
the size if less than a quarter of the last block was used.

The time is an argument, in µs. There is no mutex, and an interrupt may strike between any two steps. A use
writes ``user``, then reads ``ending``. Another thread writes ``ending``, then reads ``user``. So at least one sees
the other. The same holds for ``storing`` and ``ending``.
"""

from __future__ import annotations

import itertools
from os import getpid

from dlm.protocol.idle_page import SLOTS, begin_use, end_use
from dlm.protocol.modes import EX, MAX_FENCES, PR, PW
from vsync.helpers.shared_words import SharedMemory

Key = tuple[str, bytes, int, int]  #: lockspace, name, mode, owner
MODES = (PR, PW, EX)  #: in other modes others may write the value block, so a copy would be out of date
FIRST_FENCES = 16  #: fencing tokens of the first grant

NOBODY = 0  #: in place of a user's number


class Entry:
    """One cached lock of the session, in use or idle."""

    __slots__ = (
        "dropped", "ending", "fence", "fences", "generation", "given", "key", "serial", "storing", "user", "uses",
    )  # fmt: skip

    def __init__(self, key: Key, serial: int, user: int, fences: int) -> None:
        self.key = key
        self.serial = serial  #: the number of the lock in the session
        self.user = user
        self.fences = fences  #: how many fencing tokens to ask for
        self.ending = False  #: no further use may begin
        self.dropped = False  #: no write to its slot begins any more
        self.storing = False  #: a release may be about to write to its slot, even if a second one has dropped it
        self.fence = 0  #: the first fencing token of its block
        self.given = 0  #: the size of that block
        self.uses = 0  #: since the first one
        self.generation = 0  #: of the lease under which it was granted


class CachedLocks:
    """The cached locks of one session."""

    def __init__(self, page: SharedMemory) -> None:
        self.page = page
        self.idle: dict[Key, Entry] = {}  #: the node may have taken some of them back
        self.hits = 0  #: how often a cached lock was taken again
        self.users = itertools.count(1)  #: the numbers of uses
        self.pid = getpid()  #: a child that was forked without Python's hooks must not use its parent's locks
        self._slots: dict[int, Entry] = {}  #: the latest entry of each
        self._recent: dict[Key, None] = {}

    def repeats(self, key: Key) -> bool:
        """Note a request. True if the same one was made lately: else its lock is not worth caching."""
        if key in self._recent or key in self.idle:
            return True
        if len(self._recent) >= SLOTS:
            self._recent = {}
        self._recent[key] = None
        return False

    def ask(self, key: Key, serial: int, user: int) -> Entry | None:
        """Add a lock that is about to be requested. Return ``None`` if a lock in use has its slot."""
        fences = _next_block(self.idle.pop(key, None))
        slots, slot = self._slots, serial % SLOTS
        former = slots.get(slot)
        if former is not None and (not (former.dropped or self.drop(former, NOBODY)) or former.storing):
            return None
        entry = Entry(key, serial, user, fences)
        slots[slot] = entry if slot not in slots or slots[slot] is former else slots[slot]  # in one step
        return entry if slots[slot] is entry else None

    def find(self, key: Key) -> Entry | None:
        """Return an idle lock that has a fencing token left, and that the node has not taken back."""
        entry = self.idle.get(key)
        if entry is None or entry.uses + 1 >= entry.given:
            return None
        occupant = self.page.words[entry.serial % SLOTS]  # ``idle_page.occupant``, without the cost of a call
        return entry if occupant == entry.serial else None

    def take(self, entry: Entry, user: int, lease: tuple[int, int], now: int) -> bool:
        """Take what ``find`` has returned, if its lease (generation, deadline) is valid. Else ``drop`` it."""
        if entry.generation != lease[0] or now >= lease[1]:
            return False
        if self.idle.pop(entry.key, None) is not entry:  # a signal handler has taken it
            return False
        entry.user = user
        entry.uses += 1
        if entry.ending or entry.uses >= entry.given or not begin_use(self.page, entry.serial, entry.uses, now):
            return False
        self.hits += 1
        return True

    def store(self, entry: Entry, user: int) -> bool:
        """End a use. Return ``False`` if the lock does not stay cached: then ``drop`` it."""
        if entry.user != user:
            return False
        try:
            entry.storing = True
            if entry.ending or not end_use(self.page, entry.serial):
                return False
        finally:
            entry.storing = False
        entry.user = NOBODY
        self.idle[entry.key] = entry
        return True

    def drop(self, entry: Entry, user: int) -> bool:
        """Make a lock an ordinary one, which its user releases. Return ``False`` if another use has it."""
        if entry.user not in (user, NOBODY):
            return False
        entry.ending = True
        if entry.user not in (user, NOBODY):
            return False
        entry.dropped = True
        if self.idle.get(entry.key) is entry:
            self.idle.pop(entry.key, None)
        return True

    def end(self, serial: int, dropped: bool = False) -> None:
        """Do not use this lock again: it is lost, another client waits for it, or its handle was ``dropped``."""
        entry = self._slots.get(serial % SLOTS)
        if entry is not None and entry.serial == serial:
            entry.ending = True
            if dropped:
                entry.dropped = True

    def leave(self, space: str) -> None:
        """Use no lock of this lockspace again."""
        for entry in self._slots.copy().values():
            if entry.key[0] == space:
                entry.ending = True


def _next_block(last: Entry | None) -> int:
    """Return how many fencing tokens to ask for, by the last lock of the same key."""
    if last is None:
        return FIRST_FENCES
    if last.uses + 1 >= last.given:
        return min(2 * last.fences, MAX_FENCES)
    return last.fences if 4 * (last.uses + 1) >= last.fences else max(last.fences // 2, FIRST_FENCES)
