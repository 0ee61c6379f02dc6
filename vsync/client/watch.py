"""The views of a process group, for a program that is not a member."""

from __future__ import annotations

from collections.abc import Callable
from typing import Self, cast

from vsync.client.events import View
from vsync.client.inbox import Ended, Inbox

__all__ = ["GroupWatch", "Watching"]


class Watching(Inbox):
    """A watch without a call that waits."""

    def __init__(self, name: str, closed: Callable[[], None]) -> None:
        """For the session, which is told when it was ``closed``."""
        super().__init__(name)
        self._closed = closed

    def close(self) -> None:
        """Stop watching. Idempotent."""
        self._put(Ended(f"the watch of {self.name!r} is closed"))
        self._closed()


class GroupWatch(Watching):
    """Iterates over the views of a group. Use it in one thread: it gives the current ``View``, then every change.

    The loop ends after ``close``, and raises ``NotConnected`` when the session ends. It raises ``RequestFailed``
    with code ``denied`` if the group has got permissions that exclude this user.
    """

    def receive(self, timeout: float | None = None) -> View:
        """Return the next view. Raises ``TimeoutError`` after ``timeout`` seconds, ``NotMember`` after ``close``.
        """
        return cast(View, self._receive(timeout))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> View:
        try:
            return self.receive()
        except Ended:
            raise StopIteration from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
