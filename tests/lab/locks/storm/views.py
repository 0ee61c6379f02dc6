"""The lockspaces of one session of a storm's client, and how that client ends its own locks in bulk."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable
from functools import partial

import dlm


class Views:
    """Opens each lockspace at its first use. Only the client's main thread calls it."""

    def __init__(self, locks: dlm.Client) -> None:
        self._locks = locks
        self._open: dict[str, dlm.Client] = {}
        self._timer: threading.Timer | None = None

    def get(self, space: str) -> dlm.Client:
        """Return the client for a lockspace, which is made for all users if it is missing. Raises ``DLMError``."""
        if space == "default":
            return self._locks
        if space not in self._open:
            self._locks.create_space(space, permissions=0o666, exclusive=False)
            self._open[space] = self._locks.space(space, create=False, no_quorum="fail")
        return self._open[space]

    def close(self, space: str) -> None:
        """Close a lockspace, so that its next use opens it again."""
        if (view := self._open.pop(space, None)) is not None:
            view.close()

    def close_soon(self, space: str, seconds: float) -> None:
        """Let another thread close a lockspace while this one locks there."""
        if (view := self._open.get(space)) is not None:
            self._soon(view.close, seconds)

    def purge_soon(self, seconds: float) -> None:
        """Let another thread drop all locks of this client."""
        self._soon(partial(self._locks.purge, pid=os.getpid()), seconds)

    def settle(self) -> bool:
        """Wait for that thread. Return whether there was one."""
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.join()
        return timer is not None

    def _soon(self, action: Callable[[], object], seconds: float) -> None:
        def act() -> None:
            with contextlib.suppress(dlm.NotConnected):
                action()

        self._timer = threading.Timer(seconds, act)
        self._timer.start()
