"""Which names and locks a list is to have."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from dlm.node.inspection.listing import locks_of
from dlm.node.inspection.recipes import holders_of
from dlm.protocol import arguments
from dlm.table.grants.permits import ANCHOR
from dlm.table.grants.resource import Resource
from dlm.table.names.directory import PRIVATE
from dlm.table.table import Table
from dlm.types.recipe_names import SEMAPHORE, SUFFIXES
from dlm.types.status import NameRow


class Selection(NamedTuple):
    """All conditions must hold. An empty one holds always."""

    prefix: bytes = b""
    contains: bytes = b""
    node: int = 0
    pid: int = 0

    @classmethod
    def read(cls, args: Mapping[str, Any]) -> Selection:
        """Read it from the arguments of a request. Raises ``BadArgument``."""
        node, pid = arguments.number(args, "node", 0, 0), arguments.number(args, "pid", 0, 0)
        return cls(arguments.prefix(args), arguments.prefix(args, "contains"), node, pid)

    def has_name(self, name: bytes) -> bool:
        """True if this name is selected."""
        return name.startswith(self.prefix) and self.contains in name

    def has_lock(self, node: int, pid: int) -> bool:
        """True if the locks of this process are selected."""
        return self.node in (0, node) and self.pid in (0, pid)

    def has_any(self, resource: Resource) -> bool:
        """True if no process is selected, or if it may have a lock or a permit here."""
        return (
            not self.pid
            or ANCHOR in resource.locks
            or any(lock.pid == self.pid for lock in resource.locks.values())
        )

    def has_row(self, table: Table, row: NameRow) -> bool:
        """True if a name has a selected lock, or may have one: its master could not be asked.

        A gate counts as a lock of those who hold its permits, because lists show a semaphore in its place.
        """
        if not (self.node or self.pid) or row["holders"] is None:
            return True
        if any(self.has_lock(lock.get("node"), lock.get("pid")) for lock in locks_of(row)):
            return True
        name = row["name"].removesuffix(SUFFIXES[SEMAPHORE])
        holders = holders_of(table, row["space"], SEMAPHORE, name) if name != row["name"] else ()
        return any(self.has_lock(lock.key[0], lock.pid) for lock, _ in holders)

    def candidates(self, table: Table, keys: list[bytes]) -> list[bytes]:
        """Return those keys of the table that are worth a question. A private name has only its master's locks."""
        if self.contains:
            keys = [key for key in keys if self.contains in key[key.index(0) + 1 :]]
        if self.node:
            entries = ((key, entry) for key in keys if (entry := table.peek(key)) is not None)
            keys = [key for key, entry in entries if entry.placement is not PRIVATE or entry.owner == self.node]
        return keys


EVERYTHING = Selection()
