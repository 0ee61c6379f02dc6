"""Who may use a group. Each node decides that for its own clients.

The node's configuration goes first. Otherwise the members carry the permissions, so these last as long as the
group. After a merge the members may carry different ones; a user then needs all of them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from vsync.service import Credentials

READ = 0o4  #: to watch and to list
USE = 0o6  #: to be a member


class Access(NamedTuple):
    """Owner, group of users and permissions, as of a file."""

    uid: int
    gid: int
    permissions: int

    def allows(self, uid: int, gid: int, wanted: int) -> bool:
        """True if that user has all of the bits ``wanted``."""
        shift = 6 if uid == self.uid else 3 if gid == self.gid else 0
        return self.permissions >> shift & wanted == wanted

    def serves(self, asked: Access) -> bool:
        """True if somebody who asks for ``asked`` may take this instead."""
        return self.permissions == asked.permissions and self.allows(asked.uid, asked.gid, USE)

    def __str__(self) -> str:
        return f"owner {self.uid}:{self.gid} and permissions {self.permissions:04o}"


class Rules:
    """The tables ``[group.NAME]`` of the configuration. ``owner`` is the user that may do all, beside root."""

    def __init__(self, tables: Mapping[str, Any], owner: int) -> None:
        self._owner = owner
        self._named = {name: Access(t["owner"], t["group"], t["mode"]) for name, t in tables.items()}
        self._lengths = sorted({len(name) - 1 for name in tables if name.endswith("*")}, reverse=True)

    def configured(self, group: str) -> Access | None:
        """Return what stands under the group's name, or else under its longest beginning with a ``*``."""
        found = self._named.get(group)
        for length in self._lengths:
            found = found or self._named.get(f"{group[:length]}*")
        return found

    def refusal(self, who: Credentials, wanted: int, group: str, carried: Collection[Access]) -> str:
        """Return why this user may not do that in a group whose members carry these permissions, or nothing."""
        if who.is_operator(self._owner):
            return ""
        configured = self.configured(group)
        for access in (configured,) if configured else carried:
            if not access.allows(who.uid, who.gid, wanted):
                verb = "watch" if wanted == READ else "be a member of"
                return f"user {who.uid} may not {verb} the group {group!r}: it has {access}"
        return ""
