"""Times the writes of a node's thread, and reports a write that hangs.

The report goes to the other nodes, and to programs that connect to ``<socket>.why`` (``vsync.client.probe``).
"""

from __future__ import annotations

import contextlib
import select
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from vsync.errors import StateDirectoryError
from vsync.helpers.clock import boot_us
from vsync.helpers.forked import close_in_child
from vsync.helpers.text import one_line
from vsync.ipc.framing import encode
from vsync.ipc.listener import listen
from vsync.ipc.restart_note import second_socket
from vsync.runtime.storage.state_directory import SLOW_US
from vsync.types.status.node import STALLED_US, Disk

HUNG_US = 1_000_000  #: other nodes are told of a write that lasts this long
SLOW_SHOWN_US = 300_000_000  #: for this time after a slow write the disk counts as slow
FULL_BYTES = 1 << 20
LOOK_S = 0.5
REST_S = 0.01


class DiskWatch:
    """``tell`` is called by another thread, but only while the node's thread is inside ``writing``."""

    def __init__(self, state_dir: str | None, tell: Callable[[], None]) -> None:
        self._state_dir, self._tell = state_dir, tell
        self._lent = threading.Lock()  # held during ``tell``: the node's thread must not go on meanwhile
        self._since: int | None = None  # of the write that is under way
        self._slow_writes = self._slow_us = self._slow_at = 0
        self._failed = False
        self._closed = threading.Event()
        self._listener: socket.socket | None = None
        self._poll = select.poll()
        self._path: Path | None = None
        self._thread = threading.Thread(target=self._run, name="vsync-disk", daemon=True)

    def start(self, first_socket: Path | None) -> None:
        """Begin to watch. The caller holds the lock of ``first_socket``."""
        if self._state_dir is None:
            return
        if first_socket is not None:
            with contextlib.suppress(OSError):  # the path may be too long; clients then judge by /proc
                path = Path(second_socket(str(first_socket)))
                self._listener, self._path = listen(path), path.absolute()
                self._poll.register(self._listener, select.POLLIN)
                close_in_child(self._close_listener)
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        if self._listener is not None and self._path is not None:
            with contextlib.suppress(OSError):
                self._listener.shutdown(socket.SHUT_RDWR)  # wakes the thread
                self._path.unlink()
        if self._thread.is_alive():
            self._thread.join()
        self._close_listener()

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """The block writes to the state directory, and touches neither core nor transport."""
        with self._lent:
            self._since = began = boot_us()
        try:
            yield
        except StateDirectoryError:
            self._failed = True
            raise
        finally:
            with self._lent:
                self._since = None
        if (took := boot_us() - began) > SLOW_US:
            self._slow_writes += 1
            self._slow_us, self._slow_at = took, began + took

    def facts(self, free_bytes: int | None, now: int, lacks_inodes: bool = False, storing_us: int = 0) -> Disk:
        """Return ``disk`` of the status. ``storing_us`` is the age of the oldest unfinished write of a store.

        Such a write only makes the disk ``slow``: to the other nodes, ``hung`` means that this one reads no frames.
        """
        slow_us, ago = self._slow_us, now - self._slow_at if self._slow_writes else None
        if storing_us >= STALLED_US:
            slow_us, ago = storing_us, 0
        states = {
            "none": self._state_dir is None,
            "hung": self._since is not None,
            "full": lacks_inodes or (free_bytes is not None and free_bytes < FULL_BYTES),
            "failed": self._failed,
            "slow": ago is not None and ago < SLOW_SHOWN_US,
        }
        return {
            "state": next((state for state, holds in states.items() if holds), "ok"),
            "free_bytes": free_bytes,
            "slow_writes": self._slow_writes,
            "slow_us": slow_us if self._since is None else now - self._since,
            "slow_ago_us": ago if self._since is None else 0,
        }

    def _writing_us(self) -> int:
        since = self._since
        return 0 if since is None else boot_us() - since

    def _run(self) -> None:
        tell_at = 0
        while not self._closed.is_set():
            self._serve()
            with self._lent:
                if self._writing_us() >= HUNG_US and boot_us() >= tell_at:
                    tell_at = boot_us() + HUNG_US
                    self._tell()

    def _serve(self) -> None:
        """Wait a moment for a client, and answer it. Then rest, so that clients cannot keep the interpreter."""
        if self._listener is None:
            self._closed.wait(LOOK_S)
        elif self._poll.poll(LOOK_S * 1000):
            with contextlib.suppress(OSError), self._listener.accept()[0] as client:
                client.send(encode([self._writing_us(), one_line(str(self._state_dir))]), socket.MSG_NOSIGNAL)
            self._closed.wait(REST_S)

    def _close_listener(self) -> None:
        if self._listener is not None:
            self._listener.close()
