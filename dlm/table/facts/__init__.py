"""The *facts* of a table: what outlasts a crash of all nodes. They are the lockspaces, and the pinned values.

The table keeps them as rows, and notes when each has changed. ``dlm.node.facts`` stores the rows. The key of a
pinned name has a NUL byte, and that of a lockspace is its name, which has none.

The rows follow from the replicated state. The positions are local: they say what this node may tell its clients.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgpack

from dlm.protocol.fact_rows import USERS
from dlm.table.grants.lock import PIN

if TYPE_CHECKING:
    from dlm.table.grants.resource import Resource
    from dlm.table.lockspaces import Space

#: The empty name in ``default``, which no client can lock. While it is pinned, confirmed facts may be missing, and
#: its value says why. As a pin it is part of every kind of copy of the table.
DOUBT = b"\0"
#: The pin of ``dlm.table.facts.lineage``. No client can lock or list it, because their keys omit ``default``.
LINEAGE = b"default\0"
LOSS_RECORDS = frozenset({DOUBT, LINEAGE})  #: the rows that are nobody's data
MAX_NOTED = 10_000  #: changes that are noted one by one while the disks hang
#: A fact counts as at least so many bytes, because its name also takes memory on every node. The longest key with
#: a value of ``SMALL_VALUE`` bytes is smaller, so no job record or counter ever needs more of its user's quota.
LEAST_BYTES = 512


def charge(key: bytes, row: bytes) -> int:
    """Return how many bytes of its user's quota a fact takes."""
    return max(len(key) + len(row), LEAST_BYTES)


def user_of(row: bytes) -> int:
    """Return the user who is charged for a fact. A row begins with the user of a lockspace, or a pin's account."""
    return int(msgpack.unpackb(row)[0]) % USERS.stop


def _add(sums: dict[int, int], user: int, size: int) -> None:
    if total := sums.pop(user, 0) + size:
        sums[user] = total


class Facts:
    """Invariant: every change that is not known to be confirmed has a position up to ``last``, and ``needed`` is at
    least that position for its name.
    """

    __slots__ = (
        "_by_space", "base", "charged", "confirmed", "created", "entered", "last", "notify", "rows", "unconfirmed",
        "unwritten",
    )  # fmt: skip

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.charged: dict[int, int] = {}  #: the sum of ``charge`` by user; no entry is 0
        #: The same by the prefix of the keys, so that the release of a lockspace need not read its rows.
        self._by_space: dict[bytes, dict[int, int]] = {}
        self.unwritten: dict[bytes, None] | None = None  #: the keys for the next write; ``None``: all
        self.unconfirmed: dict[bytes, int] = {}  #: the position of the last change, by pinned or unpinned name
        self.created: dict[str, int] = {}  #: the same for the creation of lockspaces
        self.base = 0  #: Any pinned value may have changed here: the table has come from elsewhere.
        self.entered = 0  #: the position of the last primary view. Every member writes its rows after that
        self.last = 0
        self.confirmed = 0  #: A quorum of disks has the changes up to here.
        self.notify: Callable[[], None] = lambda: None  #: called after each change

    @property
    def doubt(self) -> str:
        """Why confirmed facts may be missing (``vsync.store.copies``); empty if none is, or that was accepted."""
        return msgpack.unpackb(self.rows[DOUBT])[1].decode() if DOUBT in self.rows else ""

    def needed(self, key: bytes) -> int:
        """Return the position that must be confirmed before a client gets the value block of a name."""
        return self.unconfirmed.get(key) or (self.base if key in self.rows else 0)

    def arrived(self, position: int) -> None:
        """The table has been built or loaded. A copy that was found on one disk is not confirmed (rule 3)."""
        self.base = self.last = position

    def await_view(self) -> int:
        """Treat the last primary view as a change, and return its position.

        Until a quorum has stored that, a copy from an earlier view can still continue after a crash of all nodes.
        """
        self.last = max(self.last, self.entered)
        self.notify()
        return self.entered

    def put_name(self, resource: Resource) -> None:
        """Take the row of a name into ``rows``, or out of it if the name has no pin."""
        if (pin := resource.locks.get(PIN)) is not None:
            self._put(resource.name, msgpack.packb((pin.requester.owner, resource.value)))
        else:
            self._put(resource.name, None)

    def name_changed(self, resource: Resource, position: int) -> None:
        """A name was pinned or unpinned, or its pinned value was written."""
        self.put_name(resource)
        if len(self.unconfirmed) >= MAX_NOTED:
            self.base, self.unconfirmed = position, {}
        self.unconfirmed[resource.name] = position
        self._changed(resource.name, position)

    def space_changed(self, space: Space, position: int, *, is_new: bool = False) -> None:
        """A lockspace was created, or has got other options."""
        row = space.uid, space.gid, space.permissions, space.value_limit, space.options
        self._put(space.name.encode(), msgpack.packb(row))
        if is_new and space.name != "default":  # that always exists
            self.created[space.name] = position
        self._changed(space.name.encode(), position)

    def space_removed(self, space: Space, position: int) -> None:
        """A lockspace was released, with the pins in it."""
        self.created.pop(space.name, None)
        charges = self._by_space.pop(space.prefix, {})
        pinned = [key for key in self.rows if key.startswith(space.prefix)] if charges else []
        self._put(space.name.encode(), None)
        self._changed(space.name.encode(), position)
        for user, size in charges.items():
            _add(self.charged, user, -size)
        for key in pinned:
            del self.rows[key]
            self._changed(key, position)

    def confirm(self, position: int) -> None:
        """A quorum has stored this position of the present view.

        It may be beyond this table. Those later positions do not count, because the next view can drop their
        messages and use the numbers again.
        """
        self.confirmed = position = min(position, self.last)
        self.unconfirmed = {key: at for key, at in self.unconfirmed.items() if at > position}
        self.created = {name: at for name, at in self.created.items() if at > position}

    def _put(self, key: bytes, row: bytes | None) -> None:
        """Replace or remove a row."""
        if (old := self.rows.get(key)) is not None:
            self._add_charge(key, user_of(old), -charge(key, old))
        if row is None:
            self.rows.pop(key, None)
        else:
            self.rows[key] = row
            self._add_charge(key, user_of(row), charge(key, row))

    def _add_charge(self, key: bytes, user: int, size: int) -> None:
        _add(self.charged, user, size)
        _add(self._by_space.setdefault(key[: key.find(0) + 1], {}), user, size)

    def _changed(self, key: bytes, position: int) -> None:
        self.last = position
        if self.unwritten is not None:
            self.unwritten[key] = None
            if len(self.unwritten) > MAX_NOTED + len(self.rows):
                self.unwritten = None
        self.notify()
