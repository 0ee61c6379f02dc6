"""The views of a process group, for a program that is not a member."""

from __future__ import annotations

from collections.abc import Callable
from typing import Self, cast

from vsync.client.events import View
from vsync.client.inbox import Ended, Inbox


class Watching(Inbox):
    """A watch without a call that waits."""

    def __init__(self, name: str, closed: Callable[[], None]) -> None:
        """For the session, which is told when it was ``closed``."""
        super().__init__(name)
        self._closed = closed

    def close(self) -> None:
        """Stop watching the group. Calling this method again has no effect."""
        self._put(Ended(f"the watch of {self.name!r} is closed"))
        self._closed()


class GroupWatch(Watching):
    """An iterator over the views of a process group, for a program that is not a member.

    :meth:`vsync.Client.watch` returns this object. It yields the current :class:`~vsync.View` and then every new
    view. Read it from one thread only. Leaving its ``with`` block closes it.

    The loop finishes after :meth:`~vsync.GroupWatch.close`. It raises :exc:`~vsync.NotConnected` if the session
    closes, and :exc:`~vsync.RequestFailed` with the code ``denied`` if the group acquires permissions that exclude
    this user, or with the code ``slow`` after 64 MiB of views were unread.
    """

    def receive(self, timeout: float | None = None) -> View:
        """Wait for the next view, and return it.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Raises:
            TimeoutError: No view arrived in time.
            NotMember: The watch is closed, and all remaining views have been read.
            NotConnected: The session is closed.
            RequestFailed: The group's permissions now exclude this user (code ``denied``), or too many views were
                unread (``slow``).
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
