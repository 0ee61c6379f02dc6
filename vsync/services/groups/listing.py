"""The groups that a user may see, with their members: as many as fit into one reply."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Any

from vsync.services.groups.group import Group
from vsync.services.groups.messages import pack
from vsync.services.groups.table import ROWS_PER_UNIT, Table

MAX_BYTES = 2_000_000  #: a frame has 2 MiB, and the rest of a status needs some

#: Takes the members by group, and whether more groups follow.
OnListed = Callable[[dict[str, Any], bool], None]


def collect(
    table: Table, visible: Callable[[Group], bool], after: str, most: int | None, done: OnListed
) -> Iterator[int]:
    """List up to ``most`` groups whose names follow ``after``, in order. Yields its units of work."""
    names = sorted(table.groups)
    yield len(names) // 32
    found: dict[str, Any] = {}
    size = 0
    for name in names[bisect_right(names, after) :]:
        group = table.get(name)
        if group.members and visible(group):
            members = group.listed()
            size += len(pack(name, members))
            if found and (size > MAX_BYTES or len(found) == most):
                done(found, True)
                return
            found[name] = members
        yield 1 + len(group.members) // ROWS_PER_UNIT
    done(found, False)
