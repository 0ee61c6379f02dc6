"""The reply socket: a second socket of a session, from which a waiting thread reads its own reply.

A reply on the session's main socket wakes the reader thread, which then wakes the caller. A reply on this socket
wakes the caller directly. Requests still use the main socket, so their order does not change.

- Each reply is one datagram. An interrupt can lose the reply of the interrupted call, but cannot tear a frame.
- A reply says how many frames the daemon had sent on the main socket before it. The client handles those first, so
  a reply never overtakes a push.
- The socket is optional at every moment. If the daemon cannot send a reply here, it closes its end and uses the
  main socket. A caller therefore finds either its reply or the end of the file.
- Each reply socket has its own range of request ids. A reply never arrives on a later socket than the one on which
  its caller waits.
"""

from __future__ import annotations

import itertools
import os
import select
import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

from msgpack import unpackb

from vsync.helpers.cpython import from_c
from vsync.ipc.reply import SIGNAL_S, Reply
from vsync.ipc.socket_writer import hang_up

FIRST_DIRECT_RID = 1 << 62  #: where the range of a session's first reply socket begins
RIDS_PER_SOCKET = 1 << 44
MAX_DIRECT_REPLY = 1 << 13  #: bytes, including the length
_USER = "user"


def has_native_threads() -> bool:
    """False if gevent or eventlet has patched the standard library. A system call would block all greenlets."""
    return (
        threading.Lock.__module__ == "_thread"
        and socket.socket.__module__ == "socket"
        and getattr(getattr(select, "poll", None), "__module__", "") == "select"
    )


class ReplySocket:
    """The client's end. One caller uses it at a time; concurrent callers get their replies on the main socket."""

    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._socket.settimeout(None)
        self._poll = select.poll()
        self._poll.register(descriptor, select.POLLIN)
        #: The reply of the caller that uses the socket, or this object after ``close``. ``setdefault`` is atomic.
        self._claim: dict[str, object] = {}
        self._is_closing = False
        self.is_open = False  #: from ``open`` until the daemon can no longer send to it
        self.rids: Iterator[int] = iter(())
        self.lock_type = threading.Lock  #: if that changes, the program has been patched since

    def open(self, first_rid: int) -> None:
        """Let callers use the socket. The daemon has announced its range of request ids."""
        self.rids = itertools.count(first_rid)
        self.is_open = True

    def claim(self, reply: Reply) -> bool:
        """Reserve the socket for one request. Return ``False`` if it is in use. Call ``release`` in any case."""
        return self._claim.setdefault(_USER, reply) is reply

    def release(self, reply: Reply) -> None:
        """Undo ``claim``, if that has succeeded. Calling it twice is not an error."""
        if self._claim.get(_USER) is reply:
            del self._claim[_USER]
        if self._is_closing:
            self._close_if_unused()

    def receive(self, rid: int, reply: Reply, timeout: float) -> list[Any] | None:
        """Wait for the frame that answers ``rid``. Return ``None`` if it will arrive on the main socket instead.

        After ``timeout`` seconds, this marks ``reply`` as overdue and shuts the socket down, because nobody would
        read a later reply.
        """
        limit: float | None = time.monotonic() + timeout
        try:
            while True:
                if limit is not None:
                    rest = limit - time.monotonic()
                    if rest <= 0:
                        self.is_open, reply.is_overdue, limit = False, True, None
                        self._socket.shutdown(socket.SHUT_RD)  # what has been sent so far can still be read
                    elif not self._poll.poll(1000 * min(rest, SIGNAL_S)):
                        continue
                if not (data := self._socket.recv(MAX_DIRECT_REPLY)):
                    break
                frame: list[Any] = unpackb(data[4:], strict_map_key=False)
                if frame[0] == rid:  # any other reply belongs to a call that was interrupted
                    return frame
        except OSError as error:
            if not from_c(error):
                raise
        self.is_open = False
        return None

    def close(self) -> None:
        """Wake a waiting caller, and close the descriptor as soon as it is unused. For the reader thread only."""
        self.is_open = False
        hang_up(self._socket)
        self._is_closing = True  # only now, because another file may get the descriptor once it is closed
        self._close_if_unused()

    def drop_in_child(self) -> None:
        """Close the descriptor in a forked child. The parent continues to use the socket."""
        self.is_open = False
        if (descriptor := self._socket.detach()) >= 0:
            os.close(descriptor)

    def _close_if_unused(self) -> None:
        if self._claim.setdefault(_USER, self) is self:
            self._socket.close()
