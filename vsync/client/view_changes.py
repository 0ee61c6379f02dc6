"""Views of a group that come as changes: who has joined and who has left, without the other members."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Mapping
from dataclasses import replace
from operator import attrgetter
from typing import Any

from vsync.client.events import Process, View

__all__ = ["ViewChange"]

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
            view = View.from_dict({"members": (), **self._data})
            self._view = view if before is None else replace(view, members=_changed(before.view().members, view))
        self._before = None
        return self._view


def _changed(before: tuple[Process, ...], change: View) -> tuple[Process, ...]:
    members = list(before)
    for process in change.left:
        del members[bisect_left(members, _ORDER(process), key=_ORDER)]
    for process in change.joined:
        insort(members, replace(process, reason=""), key=_ORDER)
    return tuple(members)
