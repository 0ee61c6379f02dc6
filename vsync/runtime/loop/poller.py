"""Waits for readable descriptors. It uses epoll, unless a program's own transport has ZeroMQ sockets to poll."""

from __future__ import annotations

import select
from collections.abc import Iterable
from typing import Any

import zmq

__all__ = ["Poller"]

_MAX_EVENTS = 16  # descriptors that one call of epoll reports


class Poller:
    """Watches ``pollables``, which are file descriptors or ZeroMQ sockets."""

    def __init__(self, pollables: Iterable[Any]) -> None:
        pollables = tuple(pollables)
        has_only_descriptors = all(isinstance(pollable, int) for pollable in pollables)
        self._poller: select.epoll | zmq.Poller = select.epoll() if has_only_descriptors else zmq.Poller()
        for pollable in pollables:
            self.register(pollable)

    def register(self, pollable: Any) -> None:
        """Also watch a file descriptor."""
        self._poller.register(pollable, select.EPOLLIN if isinstance(self._poller, select.epoll) else zmq.POLLIN)

    def wait(self, timeout_ms: int) -> dict[Any, int]:
        """Return what becomes readable within the timeout. A timeout of -1 waits forever."""
        if isinstance(self._poller, select.epoll):
            return dict(self._poller.poll(timeout_ms / 1000 if timeout_ms > 0 else timeout_ms, _MAX_EVENTS))
        return dict(self._poller.poll(timeout_ms))

    def close(self) -> None:
        """Close the poller, but not what it watches."""
        if isinstance(self._poller, select.epoll):
            self._poller.close()
