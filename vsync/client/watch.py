"""The views of a process group, for a program that is not a member."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from queue import SimpleQueue
from typing import Any, Self

from vsync.client.events import View
from vsync.client.view_changes import ViewChange
from vsync.errors import NotConnected, RequestFailed

__all__ = ["GroupWatch"]


class GroupWatch:
    """Iterate over it in one thread: it returns the current ``View``, then every change.

    The loop ends after ``close``, and raises ``NotConnected`` when the session ends. It raises ``RequestFailed``
    with code ``denied`` if the group has got permissions that exclude this user.
    """

    def __init__(self, name: str, closed: Callable[[], None]) -> None:
        """For ``Client``, which is told when it was ``closed``."""
        self.name = name
        self.view: View | None = None  #: the last one that was read
        self._closed = closed
        self._events: SimpleQueue[ViewChange | Exception] = SimpleQueue()
        self._last: ViewChange | None = None
        self._over: Exception | None = None

    def close(self) -> None:
        """Stop watching. Idempotent."""
        self._events.put(StopIteration())
        self._closed()

    def on_push(self, kind: str, data: Mapping[str, Any]) -> None:
        """For ``Client``: an event of this watch."""
        if kind == "denied":
            self._events.put(RequestFailed("denied", data["message"]))
        else:
            self._last = ViewChange(data, self._last)
            self._events.put(self._last)

    def on_close(self, reason: str) -> None:
        """For ``Client``: the session is over."""
        self._events.put(NotConnected(reason))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> View:
        event = self._over or self._events.get()
        if isinstance(event, Exception):
            self._over = event
            raise event
        self.view = event.view()
        return self.view

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
