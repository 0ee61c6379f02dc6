"""Who may use a group. Each node decides that for its own clients.

The node's configuration goes first. Otherwise the members carry the permissions, so these last as long as the
group. After a merge the members may carry different ones; a user then needs all of them. The group of a
replicated state also has the permissions of that state.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from vsync.errors import RequestFailed
from vsync.service import Credentials

READ = 0o4  #: to watch and to list
USE = 0o6  #: to be a member
DEFAULT_PERMISSIONS = 0o660  #: of a group that a program creates, as of a state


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
    """The tables ``[group.NAME]`` of the configuration. ``owner`` is the user that may do all, beside root.

    ``reserved`` has the beginnings of the groups that belong to services. No program may restrict those.
    """

    def __init__(self, tables: Mapping[str, Any], owner: int, reserved: tuple[str, ...] = ()) -> None:
        self.stored: Callable[[str], Access | None] = lambda name: None  #: of the state with this name
        self._owner, self._reserved = owner, reserved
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
        if access := self._obstacle(who, wanted, group, carried):
            verb = "watch" if wanted == READ else "be a member of"
            remedy = "" if self.configured(group) else ". To share it, pass permissions=0o666 in every program"
            return f"user {who.uid} may not {verb} the group {group!r}: it has {access}{remedy}"
        return "" if group.startswith(self._reserved) else self.state_refusal(who, wanted, group)

    def state_refusal(self, who: Credentials, wanted: int, name: str) -> str:
        """Return why this user may not do that with a replicated state, or nothing."""
        stored = self.stored(name)
        if (access := self._obstacle(who, wanted, name, () if stored is None else (stored,))) is None:
            return ""
        remedy = "Use another name, or let an operator grant access with vsync states set, or in [group.NAME]"
        return f"user {who.uid} may not use the state {name!r}: it has {access}. {remedy}"

    def check_permissions(self, name: str, permissions: int | None) -> None:
        """Raise ``RequestFailed`` if a program expects other permissions than its state has."""
        stored = self.stored(name)
        if stored and permissions not in (None, stored.permissions) and not self.configured(name):
            text = f"the state {name!r} exists with {stored}, so it cannot be given {permissions:04o}"
            raise RequestFailed("denied", f"{text}; omit permissions, or change them with vsync states set")

    def _obstacle(self, who: Credentials, wanted: int, name: str, own: Collection[Access]) -> Access | None:
        if who.is_operator(self._owner):
            return None
        configured = self.configured(name)
        rules = (configured,) if configured else own
        return next((access for access in rules if not access.allows(who.uid, who.gid, wanted)), None)
