"""Waits for readable descriptors. It uses epoll, unless a program's own transport has ZeroMQ sockets to poll."""

from __future__ import annotations

import select
from collections.abc import Iterable
from typing import Any

import zmq

from vsync.helpers.polling import new_poll

_MAX_EVENTS = 32  # descriptors that one call of epoll reports; a larger buffer would need malloc for each call
_MAX_EVENTS_IF_BUSY = 512


class Poller:
    """Watches ``pollables``, which are file descriptors or ZeroMQ sockets, and the descriptors in ``clients``.

    ``clients`` is the epoll set of the node's server. The pollables are added to that set, because nesting it in
    another one would cost a second system call for each request.
    """

    def __init__(self, pollables: Iterable[Any], clients: select.epoll | None = None) -> None:
        self.own: frozenset[Any] = frozenset()  #: anything else that ``wait`` returns is for the server
        self._clients = clients
        self._zmq: zmq.Poller | None = None
        self._epoll = clients or select.epoll()
        pollables = frozenset(pollables)
        if all(isinstance(pollable, int) for pollable in pollables):
            self.watch_only(pollables)
        else:
            self.own, self._zmq = pollables, zmq.Poller()
            for pollable in (*self.own, self._epoll.fileno()):
                self._zmq.register(pollable, zmq.POLLIN)

    def watch_only(self, descriptors: Iterable[int]) -> None:
        """Replace the pollables. Those that are no longer watched must still be open."""
        before, self.own = self.own, frozenset(descriptors)
        for descriptor in before - self.own:
            self._epoll.unregister(descriptor)
        for descriptor in self.own - before:
            self._epoll.register(descriptor, select.EPOLLIN)
        self._own_only = new_poll()
        for descriptor in self.own:
            self._own_only.register(descriptor, select.POLLIN)

    def wait(self, timeout_ms: int) -> dict[Any, int]:
        """Return what becomes ready within the timeout, with its events. A timeout of -1 waits forever."""
        if self._zmq is not None:
            ready = dict(self._zmq.poll(timeout_ms))
            if ready.pop(self._epoll.fileno(), 0):
                ready.update(self._epoll.poll(0, _MAX_EVENTS_IF_BUSY))
            return ready
        ready = dict(self._epoll.poll(timeout_ms / 1000 if timeout_ms > 0 else timeout_ms, _MAX_EVENTS))
        if len(ready) == _MAX_EVENTS:
            ready.update(self._epoll.poll(0, _MAX_EVENTS_IF_BUSY))
            # epoll reports descriptors in rotation, and the token must not wait behind thousands of clients.
            ready.update(self._own_only.poll(0))
        return ready

    def close(self) -> None:
        """Close the poller, but not what it watches."""
        if self._clients is None:
            self._epoll.close()
