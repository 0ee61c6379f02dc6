"""The processes of one node, as of the last message that was delivered from it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from vsync.services.groups.access import Access
from vsync.services.groups.group import Process
from vsync.services.groups.messages import ACCESS, DATA


class Listed(NamedTuple):
    """A process as its node has named it. A list may have very many, so data and permissions are looked up late."""

    node: int
    session: int
    name: str
    pid: int
    announced: Mapping[int, Mapping[Any, Any]]  #: see ``Roster``

    def process(self, group: str) -> Process:
        """Return it as a member of this group."""
        key = self.session, group
        data, access = self.announced[DATA].get(key), self.announced[ACCESS].get(key)
        return Process(
            self.node, self.session, self.name, self.pid, data and data[2], access and Access(*access[2:])
        )


class Roster:
    """What a member of the ring has said."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._sessions: dict[int, dict[str, Listed]] = {}
        #: The rows of its last DATA and ACCESS, by session and group. The whole is replaced, as jobs keep it.
        self._announced: Mapping[int, Mapping[Any, Any]] = {DATA: {}, ACCESS: {}}

    def announce(self, kind: int, rows: Iterable[Any]) -> None:
        """A DATA or an ACCESS."""
        self._announced = {**self._announced, kind: {row[:2]: row for row in rows}}

    def join(self, group: str, session: int, name: str, pid: int) -> Listed:
        """A JOIN."""
        listed = self._sessions.setdefault(session, {})[group] = Listed(
            self._node, session, name, pid, self._announced
        )
        return listed

    def leave(self, group: str, session: int) -> None:
        """A LEAVE."""
        groups = self._sessions.get(session, {})
        groups.pop(group, None)
        if not groups:
            self._sessions.pop(session, None)

    def down(self, session: int) -> Iterable[str]:
        """A DOWN. Return the groups of that session."""
        return self._sessions.pop(session, ())

    def replace(self, rows: Iterable[Any]) -> None:
        """A LIST."""
        sessions = self._sessions
        sessions.clear()
        node, announced, make = self._node, self._announced, tuple.__new__  # twice as fast as the constructor
        for group, session, name, pid in rows:
            sessions.setdefault(session, {})[group] = make(Listed, (node, session, name, pid, announced))

    def by_group(self) -> dict[str, list[Listed]]:
        """Return a copy of its processes."""
        found: dict[str, list[Listed]] = {}
        for groups in self._sessions.values():
            for group, listed in groups.items():
                found.setdefault(group, []).append(listed)
        return found
