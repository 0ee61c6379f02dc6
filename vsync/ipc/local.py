"""Sessions with a node in the same process: the same channel, without a socket.

Requests go to the node's thread through its queue. The node's thread calls quick handlers itself, which saves
a wake-up. Everything else goes to the channel's reader thread, so the node's thread runs no code of the program.
Frames are handled in their order either way. What is passed are Python objects, not copies: treat them as
read-only.

Frames that wait for a blocked reader are limited as those of a socket are: the session is closed as slow. The
limit is higher for a session that its replicas cannot replace, because that one loses messages.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Mapping
from queue import Empty, SimpleQueue
from typing import Any

from vsync.errors import NotConnected
from vsync.ipc.channel import Channel, ThreadChannel, check_client_name
from vsync.ipc.sessions import LocalHost, Session
from vsync.service import Credentials, SharedMemory

__all__ = ["LocalBase", "LocalChannel", "LocalHost", "LocalSession"]

FRAME_BYTES = 128  #: counted for each push of a group besides its messages; about what it takes in a socket
MAX_UNREAD = 64 << 20  #: bytes; as much as a group may leave unread


class LocalSession(Session):
    """The node's end: called by the node's thread only."""

    strict = True

    def __init__(self, number: int, put: Callable[[list[Any]], None]) -> None:
        """``put`` takes a frame to the channel; it must not block."""
        self.number = number
        self.deadline = (0, 0)  #: read by other threads; a tuple is replaced in one piece
        self._hand_over = put
        self._held: list[list[Any]] = []
        self._put = self._held.append

    def lease(self, generation: int, deadline: int) -> None:
        if not self.end_code:
            self.deadline = (generation, deadline)

    def flush(self) -> None:
        for frame in self._held:
            if not self.end_code:
                self._hand_over(frame)
        self._held.clear()

    def end(self, code: str, text: str) -> None:
        self.flush()
        self._hand_over(["error", code, text])

    def cut_off(self, limit: int) -> None:
        """Send a last frame and nothing else. The lease ends first, because the node will release the locks."""
        self.end_code, self.deadline = "slow", (0, 0)
        self._hand_over(["error", "slow", f"this client is too slow: it has left over {limit} bytes unread"])


class LocalBase(Channel):
    """What all channels to a node in the same process have in common."""

    local = True
    _loop: LocalHost
    _session: LocalSession
    _queued = _read_bytes = 0  # so far; the node's thread writes the first, and the reader the second

    def _attach(self, loop: LocalHost, name: str, put: Callable[[list[Any]], None]) -> None:
        """Open a session with the node that runs ``loop``. Its first frame is the welcome, or an error.

        Raises ``NotConnected`` if the node is not running.
        """
        check_client_name(name)
        self._loop = loop
        session = self._session = LocalSession(loop.new_session(), put)
        self.shared = SharedMemory()
        who = Credentials(os.getpid(), os.getuid(), os.getgid(), name, self.shared, session.strict)
        loop.adopt(session)
        loop.post(lambda: loop.session_opened(session, who))

    def lease_deadline(self) -> tuple[int, int]:
        if self._closed is not None or self._forked:
            return 0, 0
        return self._session.deadline

    def _has_room_for(self, frame: list[Any]) -> bool:
        """Count a frame that is about to wait for the reader, or close the session. For the node's thread."""
        if not (size := _size(frame)):
            return True
        if self._queued - self._read_bytes <= MAX_UNREAD:
            self._queued += size
            return True
        loop, number = self._loop, self._session.number
        self._session.cut_off(MAX_UNREAD)
        with contextlib.suppress(NotConnected):  # the node is stopping
            loop.post(lambda: loop.session_closed(number, "slow"))
        return False

    def _note_read(self, frame: list[Any]) -> None:
        self._read_bytes += _size(frame)

    def _welcome(self, frame: Any) -> None:
        """The first frame. Raises ``NotConnected`` if the node has ended."""
        match frame:
            case ["welcome", _, body]:
                self.welcome = body
            case ["error", _, str(text)]:
                raise NotConnected(text)

    def _transmit(self, rid: int, service: str, verb: str, args: Mapping[str, Any]) -> None:
        number, loop = self._session.number, self._loop
        try:
            loop.post(lambda: loop.session_request(number, rid, service, verb, dict(args)))
        except NotConnected:
            pass  # the node's last frame ends the session

    def _release(self) -> None:
        with contextlib.suppress(NotConnected):  # the node ended first
            self._loop.post(lambda: self._loop.session_closed(self._session.number))


class LocalChannel(LocalBase, ThreadChannel):
    """A session with the node that runs ``loop``. Raises ``NotConnected`` if that node is not running."""

    def __init__(self, loop: LocalHost, name: str = "embedded") -> None:
        super().__init__()
        self._inbox: SimpleQueue[list[Any] | Exception | None] = SimpleQueue()
        self._passed = self._handled = 0  # frames that were left to the reader thread; those that it has handled
        self._attach(loop, name, self._put)
        # This ends at the latest with the node: every session, this one included, gets a last frame then.
        self._welcome(self._inbox.get())
        self._handled = 1
        self._start_reader()

    def _put(self, frame: list[Any]) -> None:
        """Called by the node's thread: handle a frame at once if its handler is quick and none is before it."""
        handler = self._pending.get(frame[0]) if frame[0] else self._push_handlers.get(frame[1])
        left: list[Any] | Exception = frame
        if handler is not None and handler[1] and self._passed == self._handled:
            try:
                self._handle(frame)
                return
            except Exception as e:  # noqa: BLE001 - it ends the session; the node's thread must go on
                left = e
        elif not self._has_room_for(frame):
            return
        self._passed += 1
        self._inbox.put(left)

    def _read(self, timeout: float | None) -> None:
        try:
            frame = self._inbox.get(timeout=timeout)
        except Empty:
            return
        if isinstance(frame, Exception):
            raise frame
        if frame is None:  # the session is closed
            self._inbox.put(None)
        else:
            self._note_read(frame)
            self._handle(frame)
            self._handled += 1

    def _release(self) -> None:
        self._inbox.put(None)
        super()._release()


def _size(frame: list[Any]) -> int:
    """Only the events of groups count. Other programs can cause any number of them, unlike replies and grants."""
    if frame[0] != 0 or frame[1] != "group":
        return 0
    event = frame[3]
    return FRAME_BYTES + len(event.get("batch") or event.get("data") or b"")
