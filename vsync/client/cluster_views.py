"""Distributes the views of the cluster to the iterators that ``Client.views`` returns."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping
from queue import Empty, SimpleQueue
from typing import Any

from vsync.client.events import ClusterView
from vsync.errors import ForkedProcess, NotConnected, RequestFailed, VsyncError
from vsync.flows.server_exit import reader_timeout
from vsync.helpers.forked import close_in_child
from vsync.ipc.channel import Channel
from vsync.ipc.reply import longest_block_s

MAX_UNREAD_VIEWS = 10_000  #: of one iterator, which then ends with an error


class ClusterViews:
    """The session subscribes once, when the first iterator is created. Each iterator has its own queue."""

    def __init__(self, channel: Channel, ended: Callable[[], None]) -> None:
        """``ended`` is called when an iterator has finished."""
        self._ended = ended
        self.forked = False  #: this process is a child of the one that opened the session
        self._channel = channel
        self._lock = threading.RLock()  # a signal handler may close the session
        self._watching = False
        self._last_view: ClusterView | None = None
        self._watchers: list[SimpleQueue[ClusterView | VsyncError]] = []
        self._over: str | None = None  #: why the session was closed
        channel.on_push("node", self._on_node)
        close_in_child(self._on_fork)
        channel.on_close(self._on_close)

    @property
    def is_followed(self) -> bool:
        """True while an iterator has not finished."""
        return bool(self._watchers)

    def follow(self, timeout: float) -> Iterator[ClusterView]:
        """Return an iterator that starts with the current view. ``timeout`` applies to the subscription."""
        queue: SimpleQueue[ClusterView | VsyncError] = SimpleQueue()
        self._check_fork()
        with self._lock:
            if self._over is not None:
                raise NotConnected(self._over)
            first = not self._watching
            self._watching = True
            self._watchers.append(queue)
            if self._last_view is not None:
                queue.put(self._last_view)
        if first:
            self._channel.call("node", "watch", {}, timeout)
        return self._iterate(queue)

    def _iterate(self, queue: SimpleQueue[ClusterView | VsyncError]) -> Iterator[ClusterView]:
        try:
            while True:
                self._check_fork()
                try:
                    item = queue.get(timeout=reader_timeout(longest_block_s()) if queue.empty() else 0)
                except Empty:
                    continue
                if isinstance(item, VsyncError):
                    raise item
                yield item
        finally:
            with self._lock:
                if queue in self._watchers:
                    self._watchers.remove(queue)
            self._ended()

    def _on_node(self, kind: str, data: Mapping[str, Any]) -> None:
        if kind == "view":
            view = ClusterView._from_dict(data)
            with self._lock:
                self._last_view = view
                for queue in self._watchers.copy():
                    if queue.qsize() < MAX_UNREAD_VIEWS:
                        queue.put(view)
                    else:
                        self._watchers.remove(queue)
                        text = f"this program has left {MAX_UNREAD_VIEWS} views unread; call views() again"
                        queue.put(RequestFailed("slow", text))

    def _on_close(self, reason: str) -> None:
        with self._lock:
            self._over = reason
            for queue in self._watchers:
                queue.put(NotConnected(reason))

    def _on_fork(self) -> None:
        self.forked, self._lock = True, threading.RLock()  # a thread of the parent may have held it

    def _check_fork(self) -> None:
        if self.forked:
            raise ForkedProcess(f"these views belong to the parent process; connect again in process {os.getpid()}")
