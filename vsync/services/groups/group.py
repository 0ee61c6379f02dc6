"""One group: its members in the whole cluster, and the local sessions that get its events."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from vsync.services.groups.access import Access
from vsync.services.groups.local_members import Membership, Watch
from vsync.types.views import is_member_data

Key = tuple[int, int]  #: node and session. A view removes the processes of an incarnation before the next one comes
#: What a pushed view says besides its members: ``id`` of the ring, ``primary``, ``transitional``, its own id as
#: ``place``, and in the first view of a ring ``parts``.
Ring = Mapping[str, Any]


class Process(NamedTuple):
    """One member of a group: a session of a node. Ordered by node, so that every node lists the members alike."""

    node: int
    session: int
    name: str
    pid: int
    data: bytes | None = None
    access: Access | None = None

    def describe(self) -> dict[str, Any]:
        """Return the process as clients see it."""
        return {"node": self.node, "session": self.session, "name": self.name, "pid": self.pid}

    def in_view(self) -> dict[str, Any]:
        """Return the same with its data."""
        return self.describe() if self.data is None else {**self.describe(), "data": self.data}


@dataclass(slots=True)
class Group:
    """A group as of the last job that was run for it."""

    name: str
    members: dict[Key, Process] = field(default_factory=dict)
    lost: dict[Key, Process] = field(default_factory=dict)  #: by a transitional view; their messages may follow it
    ring: Ring = field(default_factory=dict)  #: of its last view
    local: dict[int, Membership] = field(default_factory=dict)  #: by session: those that were admitted
    #: Likewise, but those that have not been told of the other members (``table``). They are not in ``local``.
    lazy: dict[int, Membership] = field(default_factory=dict)
    watches: dict[tuple[int, int], Watch] = field(default_factory=dict)  #: by session and number
    carried: dict[Access, int] = field(default_factory=dict)  #: how many members carry these permissions
    replica_data: dict[bytes, int] = field(default_factory=dict)  #: how many members of a state have this data
    data_size: int = 0

    def add(self, process: Process) -> None:
        """Add a member, or replace it."""
        if process[:2] in self.members:
            self.remove(process[:2])
        self.members[process[:2]] = process
        self._count(process, 1)

    def remove(self, key: Key) -> Process:
        """Remove a member."""
        process = self.members.pop(key)
        self._count(process, -1)
        return process

    @property
    def has_remote_members(self) -> bool:
        """True if another node has a member."""
        return len(self.members) > len(self.local) + len(self.lazy)

    def dismiss(self, session: int) -> None:
        """Send no further event to a local member."""
        if local := self.local.pop(session, None) or self.lazy.pop(session, None):
            local.admitted = False

    def listed(self) -> list[dict[str, Any]]:
        """Return the members for a listing."""
        return [process.describe() for process in sorted(self.members.values())]

    def conflict(self, asked: Access | None) -> str:
        """Return why a program that wants these permissions would not get them here, or nothing."""
        if asked is None or not self.members or any(access.serves(asked) for access in self.carried):
            return ""
        if not self.carried and asked.permissions & 0o666 == 0o666:  # the library of 0.7.0 has created it
            return ""
        has = f"with {min(self.carried)}" if self.carried else "and is open to all users"
        return f"the group {self.name!r} exists {has}, so it cannot be given {asked}"

    def _count(self, process: Process, step: int) -> None:
        if process.data:
            self.data_size += step * len(process.data)
            if is_member_data(process.data) and (count := self.replica_data.pop(process.data, 0) + step):
                self.replica_data[process.data] = count
        if process.access and (count := self.carried.pop(process.access, 0) + step):
            self.carried[process.access] = count
