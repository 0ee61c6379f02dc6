"""Lockspaces: separate sets of lock names, with an owner and permissions like files. This is the replicated
registry.

Ordered messages create and release lockspaces, so all members have the same ones at the same position. The
lockspace ``default`` always exists, for everybody.

A lockspace can be released only if it has no locks, and of a private name only the master knows that. So a release
with ``force`` 0 takes two steps. First the lockspace is *closing*: it refuses new locks, and every master of names
in it is asked. The release is decided with the last answer; nodes that leave the view need not answer. A shared
name has locks, and a name in handover is wanted by two nodes: both mean that the lockspace is busy. With ``force``
1 the releasing node has seen to it that it has no locks there itself, and with 2 all locks are ignored: neither
needs to ask.

A release ends the failures of its lockspace. So a node sends none with ``force`` 0 while one waits for fencing or
recovery. If the members change before the release is decided, it is void, and that node looks again.

Each lockspace has a *watermark* (M23). Since a fencing token above it was issued, no node can have answered a grant
there that this table does not know. Members may have different watermarks, so no checksum and no rule of the table
reads them. A higher one is always safe.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from dlm.protocol.arguments import PERMISSIONS, VALUE_LIMIT
from dlm.table import constants
from dlm.table.lockspace_options import PLAIN, Options
from dlm.table.messages import prefix_of

OPEN, CREATE, EXCLUSIVE = range(3)  #: how to open: only if it exists, create it if not, only if it does not exist
FORCE_OTHERS = 1  #: a release that fails only for locks of the releasing node; 0: for all locks, 2: for none

_RW = 6


class Release(NamedTuple):
    """A release that waits for answers: who asked for it, and the nodes that have not answered yet."""

    node: int
    session: int
    ticket: int
    position: int  #: identifies the release in the answers
    asked: tuple[int, ...]
    in_view: bool = False  #: it is void if the members change, as a failure may have begun


class Space:
    """One lockspace. ``shut``, ``leaving`` and ``watermark`` belong to this node and are not replicated."""

    __slots__ = (
        "created", "gid", "leaving", "name", "options", "permissions", "prefix", "release", "shut", "uid",
        "value_limit", "watermark",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        uid: int = 0,
        gid: int = 0,
        permissions: int = PERMISSIONS,
        value_limit: int = VALUE_LIMIT,
        created: int = 0,
        options: Options = PLAIN,
    ) -> None:
        self.name = name
        self.prefix = prefix_of(name)
        self.uid = uid
        self.gid = gid
        self.permissions = permissions  #: as of a file; to open it takes read and write
        self.value_limit = value_limit
        self.created = created  #: position of its creation
        self.options = options
        self.release: Release | None = None  #: set while it is closing
        self.leaving = False  #: a release by this node is in flight and must find no lock of this node
        self.shut = False  #: this node asks for no new locks: it is closing, leaving or removed
        self.watermark = 0  #: 0 suits a new lockspace: no kept lock outlasts the release of a previous one

    def permits(self, uid: int, gid: int) -> bool:
        """True if this user may open it; root always may."""
        if uid == 0:
            return True
        shift = 6 if uid == self.uid else 3 if gid == self.gid else 0
        return self.permissions >> shift & _RW == _RW

    def owned_by(self, uid: int) -> bool:
        """True if this user may release it."""
        return uid in (0, self.uid) and self.name != "default"

    def row(self) -> dict[str, Any]:
        """Return the lockspace for people and clients."""
        return {
            "name": self.name,
            "uid": self.uid,
            "gid": self.gid,
            "permissions": self.permissions,
            "value_limit": self.value_limit,
            "created": self.created,
            "closing": self.release is not None,
            **self.options.row(),
        }

    def encode(self) -> tuple[Any, ...]:
        """Return the replicated part as a msgpack-able tuple."""
        release = None if self.release is None else tuple(self.release)
        if release is not None and not release[-1]:
            release = release[:-1]  # the format omits a false ``in_view``
        made = self.name, self.uid, self.gid, self.permissions, self.value_limit, self.created
        return *made, tuple(self.options), release

    @classmethod
    def decode(cls, row: tuple[Any, ...], highest_token: int) -> Space:
        """The inverse of ``encode``. Unless a watermark follows, the options may have changed a moment ago."""
        space = cls(*row[:6])
        space.options = Options(*row[6])
        space.watermark = row[8] if len(row) > 8 and type(row[8]) is int else highest_token
        if row[7] is not None:
            space.release = Release(*row[7])
            space.shut = True
        return space


DEFAULT = Space("default", permissions=0o666)


class Spaces:
    """All lockspaces by name. ``closing`` is how many of them are closing."""

    def __init__(self) -> None:
        self.by_name: dict[str, Space] = {DEFAULT.name: Space(DEFAULT.name, permissions=DEFAULT.permissions)}
        self.closing = 0
        #: Names in each lockspace, for people: deferred changes may be missing.
        self.names: Counter[str] = Counter()
        #: The same by master, where 0 stands for shared names. No count is 0.
        self.masters: dict[str, dict[int, int]] = {}
        #: Options that differ from the usual ones, by prefix of the lockspace.
        self.special: dict[bytes, Options] = {}
        #: By prefix: the position at which a lockspace was created or got its present options. Not replicated: a
        #: node that gets the table has been in no ring with a member that lacked these changes.
        self.changed: dict[bytes, int] = {}
        self.last_change = 0  #: the latest of these

    def get(self, name: str) -> Space | None:
        """Return the lockspace of that name."""
        return self.by_name.get(name)

    def __iter__(self) -> Iterator[Space]:
        return (self.by_name[name] for name in sorted(self.by_name))

    def count(self, key: bytes, master: int, names: int) -> None:
        """Add to the number of names in a lockspace. Those in ``default`` are all others."""
        if not key[0]:
            return
        space = key[: key.index(0)].decode()
        masters = self.masters.setdefault(space, {})
        if count := masters.pop(master, 0) + names:
            masters[master] = count
        self.names[space] += names
        if not masters:
            del self.masters[space], self.names[space]

    def options(self, key: bytes) -> Options:
        """Return the options of the lockspace that this name is in."""
        return self.special.get(key[: key.index(0) + 1], PLAIN) if self.special else PLAIN

    def changed_at(self, key: bytes) -> int:
        """Return since which position the lockspace of this name is as it is now; 0 if it came with the table."""
        return self.changed.get(key[: key.index(0) + 1], 0)

    def watermark(self, key: bytes) -> int | None:
        """Return the watermark for this name, or ``None`` if a node can answer its grants in secret now."""
        if not self.options(key).settles:
            return None
        return self.by_name[key[: key.index(0)].decode() or DEFAULT.name].watermark

    def raise_watermarks(self, highest_token: int) -> None:
        """Nodes that this table knows nothing about may have granted locks."""
        for space in self.by_name.values():
            space.watermark = highest_token

    def note_change(self, space: Space, position: int) -> None:
        """A lockspace was created, or got other options."""
        self.changed[space.prefix] = self.last_change = position

    def set_options(self, space: Space, options: Options) -> None:
        """Change the options of a lockspace."""
        space.options = options
        self.special.pop(space.prefix, None)
        if options != PLAIN:
            self.special[space.prefix] = options

    def refuses(self, key: bytes) -> str:
        """Return the code with which a new lock on this name is refused; empty if it is not."""
        if not key[0]:
            return ""  # the prefix of the default lockspace is empty
        space = self.by_name.get(key[: key.index(0)].decode())
        if space is None:
            return "no_space"
        return "closing" if space.release is not None else ""

    def create(self, space: Space, how: int) -> str:
        """Create a lockspace unless it exists. Return the code of the refusal, if any."""
        known = self.by_name.get(space.name)
        if known is not None:
            return "space_exists" if how == EXCLUSIVE else "closing" if known.release is not None else ""
        if how == OPEN:
            return "no_space"
        if len(self.by_name) >= constants.MAX_SPACES:
            return "too_many"
        if space.uid and sum(other.uid == space.uid for other in self.by_name.values()) >= constants.MAX_PER_USER:
            return "too_many"
        self.by_name[space.name] = space
        self.set_options(space, space.options)
        return ""

    def close(self, space: Space, release: Release) -> None:
        """Begin a release: no new locks until it is decided."""
        space.release, space.shut = release, True
        self.closing += 1

    def reopen(self, space: Space) -> None:
        """The release has failed."""
        space.release, space.shut = None, space.leaving
        self.closing -= 1

    def remove(self, space: Space) -> None:
        """The release is done."""
        self.closing -= space.release is not None
        space.shut = True  # clients that still have it open get no locks there
        self.special.pop(space.prefix, None)
        self.changed.pop(space.prefix, None)
        del self.by_name[space.name]

    def encode(self, with_watermarks: bool = False) -> tuple[Any, ...]:
        """Return all lockspaces by name; ``default`` only if its options are not the usual ones."""
        listed = (space for space in self if space.name != DEFAULT.name or space.options != PLAIN)
        return tuple((*space.encode(), space.watermark) if with_watermarks else space.encode() for space in listed)

    @classmethod
    def decode(cls, rows: Iterable[tuple[Any, ...]], highest_token: int) -> Spaces:
        """The inverse of ``encode``."""
        spaces = cls()
        for row in rows:
            space = Space.decode(row, highest_token)
            spaces.by_name[space.name] = space
            spaces.set_options(space, space.options)
            spaces.closing += space.release is not None
        return spaces
