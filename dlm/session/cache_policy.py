"""The locks that a client keeps after their release: which ones, how long, and with which fencing tokens.

The node goes on holding such a lock for the session, and knows that it is cached (``dlm.table.cached_locks``). Here
each lock is an *entry*: used by one handle, idle, or ended. An idle lock can be taken again without a message, if
its lease is still valid. Each use has a fencing token of its own: the node reserved a block of them at the grant,
and those of the next holder are higher. When the block is used up the lock is requested anew, with a block of twice
the size; with half the size if less than a quarter of the last block was used.

When another client wants the lock an idle entry is released at once. For one in use the node is told that it is in
use, and it is released after that use. An entry belongs to one thread, as deadlock detection goes by owners.

Pure: the time is an argument, in µs. There is no mutex, and an interrupt may strike between any two steps. Two
fields of an entry decide. A use writes ``user``, then reads ``ending``. Its end by others writes ``ending``, then
reads ``user``. So at least one sees the other. If both do, both release the lock, which does no harm.
"""

from __future__ import annotations

from collections.abc import Callable

from dlm.modes import EX, MAX_FENCES, PR, PW

__all__ = ["FIRST_FENCES", "LIMIT", "MODES", "PATIENCE_US", "CachedLocks", "Entry", "Key"]

Key = tuple[str, bytes, int, int]  #: lockspace, name, mode, owner
MODES = (PR, PW, EX)  #: in other modes others may write the value block, so a copy would be out of date
LIMIT = 1000  #: number of idle locks
PATIENCE_US = 10_000_000  #: how long an idle lock is kept
FIRST_FENCES = 16  #: fencing tokens of the first grant

IDLE = 0  #: in place of a user's number
_KNOWN = 4096  #: how many keys have their block size remembered


class Entry:
    """One cached lock of the session, in use or idle."""

    __slots__ = (
        "called", "end", "ending", "fence", "fences", "generation", "key", "serial", "since", "user", "value",
        "value_valid",
    )  # fmt: skip

    def __init__(self, key: Key, serial: int, user: int, fences: int) -> None:
        self.key = key
        self.serial = serial  #: the number of the lock in the session
        self.user = user
        self.fences = fences  #: how many fencing tokens to ask for
        self.called = False  #: another client wants it
        self.ending = False  #: no further use may begin
        self.fence = 0  #: the fencing token of this use, or of the last one
        self.end = 0  #: of its block of fencing tokens
        self.generation = 0  #: of the lease under which it was granted
        self.since = 0  #: when it became idle
        self.value, self.value_valid = b"", True  #: the value block, which nobody else can change meanwhile


class CachedLocks:
    """The cached locks of one session. If a method ends idle locks it returns their numbers."""

    def __init__(
        self, limit: int = LIMIT, patience: int = PATIENCE_US, release: Callable[[list[int]], None] | None = None
    ) -> None:
        """``release`` gets these numbers before the locks are forgotten, so that no interrupt leaves one behind."""
        self._release = release
        self.limit = limit
        self.patience = patience
        self.entries: dict[int, Entry] = {}  #: by number
        self.idle: dict[Key, Entry] = {}  #: the longest idle first
        self.closed = False
        self.hits = 0  #: how often a cached lock was taken again
        self._by_name: dict[tuple[str, bytes], dict[int, Entry]] = {}
        self._sizes: dict[Key, int] = {}  #: how many fencing tokens to ask for next time

    # -- uses of a lock

    def ask(self, key: Key, serial: int, user: int) -> Entry:
        """Add a lock that is about to be requested with ``entry.fences`` fencing tokens. It is in use."""
        entry = self.entries[serial] = Entry(key, serial, user, self._sizes.get(key, FIRST_FENCES))
        self._by_name.setdefault(key[:2], {})[serial] = entry
        return entry

    def granted(self, entry: Entry, fence: int, count: int, generation: int) -> None:
        """Note the grant, with the fencing tokens ``fence`` to ``fence+count-1``."""
        entry.fence, entry.end, entry.generation = fence, fence + count, generation

    def take(self, entry: Entry, user: int, lease: tuple[int, int], now: int) -> bool:
        """Take an idle lock, if its lease (generation, deadline) is valid and it has a fencing token left.

        If not, ``drop`` or ``make_room`` ends it.
        """
        if entry.user != IDLE or entry.generation != lease[0] or now >= lease[1]:
            return False
        if entry.fence + 1 >= entry.end:
            self._resize(entry.key, min(2 * entry.fences, MAX_FENCES))
            return False
        if self.idle.pop(entry.key, None) is not entry:  # a signal handler has taken it
            return False
        entry.user = user
        entry.fence += 1
        self.hits += 1
        return not entry.ending

    def store(self, entry: Entry, user: int, now: int) -> bool:
        """End a use. Return ``False`` if the lock does not stay cached and must be released.

        There may be more than ``limit`` idle locks afterwards; see ``spare``.
        """
        if entry.user != user:
            return False
        if entry.ending or self.closed or entry.key in self.idle:
            self.drop(entry, user)
            return False
        entry.since, entry.user = now, IDLE
        self.idle[entry.key] = entry
        return not entry.ending

    def spare(self) -> list[int]:
        """End those that have been idle longest, if there are too many."""
        over = len(self.idle) - self.limit
        return self._give_up(list(self.idle.values())[:over]) if over > 0 else []

    def drop(self, entry: Entry, user: int) -> bool:
        """Make a lock an ordinary one, which its user releases. Return ``False`` if a later use has it."""
        if entry.user not in (user, IDLE):
            return False
        entry.ending = True
        if entry.user not in (user, IDLE):
            return False
        self._forget(entry)
        return True

    # -- other clients and other requests

    def call(self, serial: int) -> str:
        """Note that another client wants the lock.

        Return "idle" if the lock has ended, "used" if the node must be told that it is in use, else "".
        """
        entry = self.entries.get(serial)
        if entry is None or entry.called:
            return ""
        entry.called = entry.ending = True
        if entry.user != IDLE:
            return "used"
        self._give_up([entry])
        return "idle"

    def lost(self, serial: int) -> None:
        """Forget a lock that is lost."""
        entry = self.entries.get(serial)
        if entry is not None:
            self._forget(entry)

    def make_room(self, space: str, name: bytes) -> list[int]:
        """End the idle locks of a name for which the session is about to request another lock."""
        named = self._by_name.get((space, name))
        return self._give_up([entry for entry in named.copy().values() if entry.user == IDLE]) if named else []

    # -- expiry and end

    def expire(self, now: int) -> list[int]:
        """End the locks that have been idle for too long."""
        due: list[Entry] = []
        for entry in self.idle.copy().values():
            if now - entry.since < self.patience:
                break  # longest idle first
            due.append(entry)
        return self._give_up(due)

    def clear(self, space: str | None = None) -> list[int]:
        """End all idle locks, or those of one lockspace."""
        return self._give_up([entry for entry in self.idle.copy().values() if space in (None, entry.key[0])])

    def leave(self, space: str) -> list[int]:
        """End the idle locks of a lockspace. Those in use will be released after their use."""
        return self._give_up([entry for entry in self.entries.copy().values() if entry.key[0] == space])

    def close(self) -> None:
        """End the idle locks and forget all: the session ends."""
        self.closed = True
        self.clear()
        for entry in self.entries.copy().values():
            self._forget(entry)

    def _give_up(self, entries: list[Entry]) -> list[int]:
        for entry in entries:
            entry.ending = True
        idle = [entry for entry in entries if entry.user == IDLE]
        serials = [entry.serial for entry in idle]
        if self._release is not None:
            self._release(serials)
        for entry in idle:
            self._forget(entry)
        return serials

    def _forget(self, entry: Entry) -> None:
        entry.ending = True
        if self.idle.get(entry.key) is entry:
            self.idle.pop(entry.key, None)
        named = self._by_name.get(entry.key[:2], {})
        named.pop(entry.serial, None)
        if not named:
            self._by_name.pop(entry.key[:2], None)
        if self.entries.pop(entry.serial, None) is None:
            return
        if entry.fences > FIRST_FENCES and entry.end - entry.fence > entry.fences * 3 // 4:
            self._resize(entry.key, entry.fences // 2)  # most of the block was not used

    def _resize(self, key: Key, fences: int) -> None:
        """Ask for so many fencing tokens next time."""
        if len(self._sizes) >= _KNOWN:
            self._sizes.clear()
        self._sizes[key] = fences
