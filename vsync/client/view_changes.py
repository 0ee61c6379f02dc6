"""Views of a group that come as changes: who has joined and who has left, without the other members."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Mapping
from operator import attrgetter
from typing import Any

from vsync.client.events import Process, View

_ORDER = attrgetter("node", "session")


class ViewChange:
    """A pushed view. Its members are computed when it is read, so views that wait take little memory."""

    __slots__ = ("_before", "_data", "_view")

    def __init__(self, data: Mapping[str, Any], before: ViewChange | None) -> None:
        self._data = data
        self._before = None if "members" in data else before
        self._view: View | None = None

    def view(self) -> View:
        """Return the whole view. Earlier ones may be unread, if a signal handler has interrupted their reader."""
        if self._view is None:
            before = self._before
            members = None if before is None else _changed(before.view().members, self._data)
            self._view = View.from_dict(self._data, members)
        self._before = None
        return self._view


def _changed(before: tuple[Process, ...], change: Mapping[str, Any]) -> tuple[Process, ...]:
    members = list(before)
    for process in map(Process.from_dict, change["left"]):
        del members[bisect_left(members, _ORDER(process), key=_ORDER)]
    for row in change["joined"]:
        insort(members, Process.from_dict({**row, "reason": ""}), key=_ORDER)
    return tuple(members)
