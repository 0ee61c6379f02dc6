"""What only this node knows about a name, for questions of its own clients and of other nodes.

It knows the locks of its private names, when its clients made their requests, and which cached locks are in use.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

from dlm.node.inspection import listing
from dlm.node.locks.cached_locks import CachedLocks, Uses
from dlm.table.copies.table_copy import Replica
from dlm.table.grants.resource import Key, Resource
from dlm.table.names.directory import DirectoryEntry, Placement
from dlm.table.names.packing import only_lock
from dlm.types.status import LockRow, NameRow, ShortNameRow

ANSWER_BYTES = 1 << 16  #: of one message, unless its first name needs more

#: A name; its row if it is private and has locks; if it is shared, when this node's locks were requested.
#: Cached locks of a shared name that were used again are in a row instead, so every question asks for them.
Answer = tuple[bytes, NameRow | ShortNameRow | None, Sequence[tuple[Key, int]] | None]


class Answers:
    """Makes the answers of one node. It remembers no question: the other node asks again for what is missing."""

    def __init__(self, replica: Replica, cached: CachedLocks) -> None:
        self._replica = replica
        self._cached = cached
        self.looked = 0  #: at so many names and locks so far

    def about(self, keys: Iterable[bytes], began: int, pid: int, short: bool = False) -> list[Answer]:
        """Return the answers that this node can give now, as many as fit into one message.

        With ``pid`` a private name counts as free unless that process has a lock on it.
        """
        found: list[Answer] = []
        size, peek = 0, self._replica.table.peek
        answer: Answer | None
        for key in keys if self._replica.open else ():
            if short and (entry := peek(key)) and (row := self.short_row(key, entry)):
                answer = key, row, None
                size += len(key) + listing.short_size(row)
            elif answer := self._answer(key, began, pid):
                size += listing.size(answer)
            else:
                continue
            if found and size > ANSWER_BYTES:
                break
            found.append(answer)
        return found

    def short_row(self, key: bytes, entry: DirectoryEntry) -> ShortNameRow | None:
        """Return the short row of a name, if that says all. The table lacks the later uses of a cached lock."""
        lock, cached = only_lock(entry), self._cached
        if lock is None or key in cached.names or (cached.uses and (key, (*lock[3:5], lock[0])) in cached.uses):
            return None
        self.looked += 1
        return key[key.index(0) + 1 :], *lock

    def _answer(self, key: bytes, began: int, pid: int) -> Answer | None:
        entry, resource = self.look(key)
        if entry is None:
            return key, None, None
        if resource is None or self.unsettled(resource, began):
            return None
        if entry.placement is Placement.PRIVATE:
            wanted = not pid or any(lock.pid == pid for lock in resource.locks.values())
            return key, self.row(key, entry, resource, {}) if wanted else None, None
        own = [(who, lock.since) for who, lock in resource.locks.items() if who[0] == self._replica.me]
        times = [(who, since) for who, since in own if (key, who) not in self._cached.uses]
        if len(times) == len(own):
            return key, None, times
        row = self.row(key, entry, resource, {})
        used = [lock for lock in _holding(row) if (key, _who(lock)) in self._cached.uses]
        return key, cast(NameRow, {"holders": used, "converting": (), "waiters": ()}), times  # only these are read

    def row(self, key: bytes, entry: DirectoryEntry, resource: Resource | None, heard: Uses) -> NameRow:
        """Return the row of a name with the present uses of its cached locks: this node's, and those ``heard``."""
        row = listing.row(key, entry, resource)
        if resource is not None and (heard or self._cached.uses):
            for lock in _holding(row):
                which = key, _who(lock)
                if use := heard.get(which) or self._cached.uses.get(which):
                    fence, began = use
                    lock["fence"] = max(lock["fence"], fence)  # a conversion may have come later
                    lock["since_us"] = began if which in heard else max(lock["since_us"], began)
                    row["fence"] = max(row["fence"] or 0, fence)
        return row

    def local_row(self, key: bytes) -> NameRow | None:
        """Return what this node alone knows of a name; ``None`` if it is free."""
        entry, resource = listing.look(self._replica.table, key)
        return None if entry is None else self.row(key, entry, resource, {})

    def look(self, key: bytes) -> tuple[DirectoryEntry | None, Resource | None]:
        """Take back the cached locks of a name, then return what the table has of it."""
        self._cached.make_way(key)
        entry, resource = listing.look(self._replica.table, key)
        self.looked += 1 + (len(resource.locks) if resource else 0)
        if resource is None:
            return entry, None
        locks = resource.locks.values()
        late = [lock.key[1:] for lock in locks if lock.cached and lock.key[0] == self._replica.me]
        for which in late:  # they were still waiting when they were taken back
            self._cached.take_back(which)
        return listing.look(self._replica.table, key) if late else (entry, resource)

    def unsettled(self, resource: Resource, began: int) -> bool:
        """True while the table has not heard what became of a cached lock of this node.

        A lock that was requested after the question ``began`` has been in use since, so a busy client does not
        delay the answer for ever.
        """
        return resource.name in self._replica.outbox.under_way and any(
            lock.cached and who[0] == self._replica.me and lock.since <= began
            for who, lock in resource.locks.items()
        )


def _holding(row: NameRow) -> list[LockRow]:
    return [*(row["holders"] or ()), *(row["converting"] or ())]


def _who(lock: LockRow) -> Key:
    return lock["node"], lock["session"], lock["h"]
