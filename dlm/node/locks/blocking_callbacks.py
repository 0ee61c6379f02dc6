"""Blocking callbacks: a holder hears that its lock is in another's way. When, and when it is not worth a message.

A callback never changes anything, and is lost with its lock. So callbacks may be merged, and at most one waits for
each lock. None overtakes the completion that it belongs to, and none is sent while a view is being installed or the
primary view is gone.
"""

from __future__ import annotations

from collections.abc import Sequence

from dlm.node.locks.handles import Handle
from dlm.protocol.modes import COMPATIBLE, NONE, PR
from vsync.service import Host


class BlockingCallbacks:
    """Those that the clients of one node have still to get."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.waiting: dict[tuple[int, int], Handle] = {}  #: still to be sent
        self.cached: dict[tuple[int, int], None] = {}  #: cached locks that block somebody: see ``cached_locks``

    def note(self, handle: Handle, mode: int) -> None:
        """The handle blocks a request for ``mode``. A callback that waits already is merged with this one."""
        if not PR < handle.blocking >= mode:
            handle.blocking = mode
        self.waiting[handle.session, handle.h] = handle

    def forget(self, handle: Handle) -> None:
        """The handle has ended, or wants no callbacks any more."""
        self.waiting.pop((handle.session, handle.h), None)
        handle.blocking = NONE

    def clear(self) -> None:
        """This node's membership has ended, and every handle with it."""
        self.waiting.clear()
        self.cached.clear()

    def send(self, only: Sequence[tuple[int, int]] = ()) -> None:
        """Push what may be told now, to all handles or ``only`` to some. Called when messages may leave."""
        for key in only or list(self.waiting):
            handle = self.waiting.get(key)
            if handle is None or handle.outcome is not None or handle.mode == NONE:
                continue  # not before its own completion
            del self.waiting[key]
            mode, handle.blocking = handle.blocking, NONE
            if not handle.ending and not self._needless(handle, mode):
                handle.advised = mode
                if handle.cached:
                    self.cached[key] = None
                self._host.push(handle.session, "dlm", "blocking", {"h": handle.h, "mode": mode})

    @staticmethod
    def _needless(handle: Handle, mode: int) -> bool:
        """True if the holder has made room already, or heard just that, or more, last."""
        if COMPATIBLE[handle.mode][mode]:
            return True
        return handle.advised == mode or handle.advised > max(mode, PR)
