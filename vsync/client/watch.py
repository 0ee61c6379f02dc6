"""The views of a process group, for a program that is not a member."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from queue import SimpleQueue
from typing import Any, Self

from vsync.client.events import View
from vsync.errors import NotConnected

__all__ = ["GroupWatch"]


class GroupWatch:
    """Iterate over it in one thread: it returns the current ``View``, then every change.

    The loop ends after ``close``, and raises ``NotConnected`` when the session ends.
    """

    def __init__(self, name: str, closed: Callable[[], None]) -> None:
        """For ``Client``, which is told when it was ``closed``."""
        self.name = name
        self.view: View | None = None  #: the last one that was read
        self._closed = closed
        self._events: SimpleQueue[View | NotConnected | StopIteration] = SimpleQueue()
        self._over: Exception | None = None

    def close(self) -> None:
        """Stop watching. Idempotent."""
        self._events.put(StopIteration())
        self._closed()

    def on_view(self, data: Mapping[str, Any]) -> None:
        """For ``Client``: a view of this group."""
        self._events.put(View.from_dict(data))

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
        self.view = event
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
