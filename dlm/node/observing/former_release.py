"""Wakes the observers of elections that use the library of 0.7.0. The next release deletes this file.

Such an observer joins a process group, and reads the leader's value block with an NL lock after each event there.
A leader of this release neither joins that group nor sends to it. So the node watches the name for the observer,
and pushes a view of the group to that session alone, in which the leader is the only member.
"""

from __future__ import annotations

from collections.abc import Iterator
from zlib import crc32

from dlm.node.observing.watches import News, Watch, Watches
from dlm.table.lockspaces import Space
from dlm.table.turn_budget import ITEM_COST
from dlm.types.recipe_names import ELECTION, SUFFIXES, group_of
from vsync.service import Host


class _FormerWatch(Watch):
    def __init__(self, session: int, number: int, space: Space, key: bytes, group: str) -> None:
        super().__init__(session, number, space, key)
        self._group = group

    def tell(self, host: Host, news: News) -> Iterator[int]:
        """The first state is pushed too, because the name may have changed since the observer's look."""
        view = {"joined": (), "left": (), "members": news.added, "view": {"primary": True}}
        host.push(self.session, "group", "view", {"group": self._group, **view})
        yield ITEM_COST

    def tell_cut_off(self, host: Host) -> None:
        """The real group reports that."""

    def tell_end(self, host: Host) -> None:
        """Its next look fails, or it has left the group."""

    def is_wanted(self, host: Host) -> bool:
        return host.has_joined(self.session, self._group)


def note_look(watches: Watches, host: Host, session: int, space: Space, key: bytes) -> None:
    """A session has requested an NL lock with EXPEDITE. Raises ``BadArgument``."""
    if not key.endswith(SUFFIXES[ELECTION]):
        return
    group = group_of(space.name, ELECTION, key[len(space.prefix) :].removesuffix(SUFFIXES[ELECTION]))
    number = -1 - crc32(key)  # those of clients are positive
    while (other := watches.find(session, number)) is not None and other.subject[0] != key:
        number -= 1
    if other is None and host.has_joined(session, group):
        watches.add(_FormerWatch(session, number, space, key, group))
