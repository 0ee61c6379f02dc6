"""Wakes only those whom a change may concern.

A client may have thousands of locks, each with a waiter or a callback. If an event of one lock woke them all, its
costs would be quadratic.
"""

from __future__ import annotations

from vsync.ipc.reply import Signal


class Changes(Signal):
    """Its own listeners hear of every change in a connection, so there should be few of them.

    Whoever watches a lock or a group listens to the signal of that, and to ``of_all``.
    """

    def __init__(self) -> None:
        super().__init__()
        self.of_all = Signal()  #: any lock may have changed

    def notify(self) -> None:
        """Wake everybody."""
        self.notify_only(self.of_all)

    def notify_only(self, signal: Signal | None = None) -> None:
        """Report a change that concerns at most the lock or group that has this signal."""
        if signal is not None:
            signal.notify()
        super().notify()
