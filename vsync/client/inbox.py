"""The events of a group or a watch that have come and are not read yet. Threads and event loops read them alike."""

from __future__ import annotations

import time
from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping
from operator import attrgetter
from queue import Empty, SimpleQueue
from typing import Any

from vsync.client.events import Message, Process, StateEvent, View
from vsync.errors import NotConnected, NotMember, RequestFailed, VsyncError
from vsync.flows.server_exit import reader_timeout
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.reply import Signal, wait_until

# -- view changes ----------------------------------------------------------------------------------------------
# Views of a group that come as changes: who has joined and who has left, without the other members.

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
            self._view = View._from_dict(self._data, members)
        self._before = None
        return self._view


def _changed(before: tuple[Process, ...], change: Mapping[str, Any]) -> tuple[Process, ...]:
    members = list(before)
    for process in map(Process._from_dict, change["left"]):
        del members[bisect_left(members, _ORDER(process), key=_ORDER)]
    for row in change["joined"]:
        insort(members, Process._from_dict({**row, "reason": ""}), key=_ORDER)
    return tuple(members)


# -- inbox -----------------------------------------------------------------------------------------------------

Queued = ViewChange | Message | StateEvent | Iterator[Message] | VsyncError | None

MAX_UNREAD = 64 << 20  #: bytes of unread events, beyond which their stream ends with an error
EVENT_BYTES = 500  #: counted for the Python objects of each push, and of each process that a view names


class Ended(NotMember):
    """The program itself has ended the stream, and has read all of it. A loop over the stream ends quietly."""


class Inbox:
    """Keeps up to ``MAX_UNREAD`` bytes of events. One thread or task reads them."""

    def __init__(self, name: str) -> None:
        self.name = name  #: The name of the group.
        self.view: View | None = None  #: The view that was read most recently, or ``None`` before the first.
        self._arrived = Signal()
        self._events: SimpleQueue[tuple[Queued, int]] = SimpleQueue()  #: each with ``_added`` as of its arrival
        self._added = self._taken = 0  #: bytes. The session's reader writes the first, and the program the second
        self._has_overflowed = False
        self._batch: Iterator[Message] = iter(())  #: messages that came together and have not been read yet
        self._last: ViewChange | None = None
        self._over: VsyncError | None = None

    def _on_push(self, kind: str, data: Mapping[str, Any]) -> None:
        """For the session: a view, or the end of the permission."""
        if self._has_overflowed:
            return
        if kind == "denied":
            self._put(RequestFailed("denied", data["message"]))
        elif kind in ("view", "watched"):
            self._last = ViewChange(data, self._last)
            processes = len(data.get("members", ())) + len(data["joined"]) + len(data["left"])
            self._put(self._last, EVENT_BYTES * (1 + processes))

    def _on_close(self, reason: str) -> None:
        """For the session: it is over."""
        self._put(NotConnected(reason))

    def _on_fork(self, error: VsyncError) -> None:
        """For the session: this is a forked child, where no event will come. Unread ones are the parent's."""
        self._batch, self._over = iter(()), error

    def _has_events(self) -> bool:
        """True if ``take`` would not wait, unless messages of a batch are all that is left."""
        return not self._events.empty() or self._over is not None

    def _wake(self) -> None:
        """Let ``take`` return soon, with or without an event."""
        if self._events.empty():
            self._put(None)

    def _take(self, timeout: float | None) -> View | Message | StateEvent | None:
        """Return the next event; ``None`` after ``timeout`` seconds or ``wake``. Raises the stream's end."""
        for message in self._batch:
            return message
        if self._over is not None:
            raise self._over
        # The queue's own wait can postpone a signal handler. In Python 3.11 a slow handler also voids its timeout.
        if timeout != 0 and self._events.empty():
            wait_until(self._has_events, timeout, self._arrived)
        try:
            event, self._taken = self._events.get_nowait()
        except Empty:
            return None
        if event is None or isinstance(event, Message | StateEvent):
            return event
        if isinstance(event, ViewChange):
            self.view = event.view()
            return self.view
        if isinstance(event, VsyncError):
            self._over = event
            self._events.put((event, self._taken))  # another thread may wait, too
            self._arrived.notify()
            self._end_was_read()
            raise event
        self._batch = event
        return next(event, None)

    def _read(self, timeout: float | None) -> View | Message | StateEvent | None:
        """As ``_take``, for a call of the program, which must not keep its server from exiting."""
        event = self._take(0)
        return self._take(reader_timeout(timeout)) if event is None else event

    def _receive(self, timeout: float | None) -> View | Message:
        """Wait for an event that is meant for programs."""
        seconds = seconds_to_wait(timeout)
        limit = None if seconds is None else time.monotonic() + seconds
        while not isinstance(event := self._read(seconds), Message | View):
            seconds = None if limit is None else max(limit - time.monotonic(), 0)
            if seconds == 0 and self._events.empty():
                raise self._timed_out(timeout)
        return event

    def _timed_out(self, timeout: float | None) -> TimeoutError:
        return TimeoutError(f"no event arrived in group {self.name!r} within {timeout} s")

    def _put(self, event: Queued, size: int = 0) -> None:
        if size:
            if self._added - self._taken + size > MAX_UNREAD:
                event = self._overflow()
            else:
                self._added += size
        self._events.put((event, self._added))
        if self._arrived.listeners:
            self._arrived.notify()

    def _overflow(self) -> RequestFailed:
        """Accept no further event, because the stream must have no gap. Return the error that ends it."""
        self._has_overflowed = True
        text = f"this program has left {MAX_UNREAD >> 20} MiB of events of group {self.name!r} unread"
        return RequestFailed("slow", f"{text}; {self._remedy()}")

    def _remedy(self) -> str:
        return "read them faster, or close the watch"

    def _end_was_read(self) -> None:
        """The program is about to get the error that has ended the stream."""
