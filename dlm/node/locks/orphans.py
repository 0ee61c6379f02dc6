"""The persistent locks that former sessions of this node have left."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, MutableMapping
from typing import NamedTuple

from dlm.table.names.sharded import MAX_PLAIN, sharded


class Orphan(NamedTuple):
    """A persistent lock whose session has ended: its name, and the process and user that had it."""

    key: bytes
    pid: int
    uid: int  #: as ``Handle.uid``
    size: int  #: as ``Handle.size``
    excludes: bool  #: its mode may be above NL


class Orphans:
    """Orphans in *families*: those of one session in one lockspace. The same users may drop all of a family."""

    def __init__(self) -> None:
        #: By prefix of the lockspace, session and handle. No dictionary in it is empty.
        self.by_space: dict[bytes, dict[int, MutableMapping[int, Orphan]]] = {}
        self.total = 0
        self.by_user = Counter[int]()
        self.size = 0
        self.size_by_user = Counter[int]()

    def __len__(self) -> int:
        """The number of orphans, with those that ``forget`` has still to free."""
        return self.total

    def add(self, session: int, h: int, orphan: Orphan) -> None:
        """One more."""
        prefix = orphan.key[: orphan.key.index(0) + 1]
        family = self.by_space.setdefault(prefix, {}).setdefault(session, {})
        if h in family:
            self._count(family[h], -1)
        self._count(orphan, 1)
        family[h] = orphan
        if len(family) > MAX_PLAIN:
            self.by_space[prefix][session] = sharded(family)

    def _count(self, orphan: Orphan, sign: int) -> None:
        self.total += sign
        self.by_user[orphan.uid] += sign
        self.size += sign * orphan.size
        self.size_by_user[orphan.uid] += sign * orphan.size

    def get(self, session: int, h: int) -> Orphan | None:
        """Return the orphan that this handle has become, if any."""
        return next((each[session][h] for each in self.by_space.values() if h in each.get(session, ())), None)

    def pop(self, session: int, h: int) -> Orphan | None:
        """Remove and return it."""
        orphan = self.get(session, h)
        if orphan is not None:
            prefix = orphan.key[: orphan.key.index(0) + 1]
            families = self.by_space[prefix]
            del families[session][h]
            self._count(orphan, -1)
            if not families[session]:
                del families[session]
            if not families:
                del self.by_space[prefix]
        return orphan

    def families(self) -> Iterator[tuple[int, MutableMapping[int, Orphan]]]:
        """Yield each family with its session. Orphans may come and go meanwhile."""
        for prefix in sorted(self.by_space):
            for session in sorted(self.by_space.get(prefix, ())):
                if family := self.by_space.get(prefix, {}).get(session):
                    yield session, family

    def values(self) -> Iterator[Orphan]:
        """Return all orphans."""
        return (orphan for _, family in self.families() for orphan in family.values())

    def forget(self, prefix: bytes) -> Iterator[int]:
        """Remove those of a lockspace at once, with no prefix all. Return a job that frees their memory."""
        return self._free([self.by_space.pop(each) for each in list(self.by_space) if each.startswith(prefix)])

    def _free(self, spaces: list[dict[int, MutableMapping[int, Orphan]]]) -> Iterator[int]:
        for families in spaces:
            while families:
                _, family = families.popitem()
                while family:
                    self._count(family.popitem()[1], -1)
                    yield 1
