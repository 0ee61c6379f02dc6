"""The steps of a graceful stop, and when each is complete.

First the clients have their locks kept (``restarts``). Then the node says ``goodbye``. It stays while other
stopping members need it for their quorum.
"""

from __future__ import annotations

from dlm.node.goodbye import Goodbye
from dlm.node.node import LockNode
from vsync.service import PREPARE_LIMIT_US

__all__ = ["Departure"]


class Departure:
    """The graceful stop of one node."""

    def __init__(self, node: LockNode, goodbye: Goodbye) -> None:
        self._node = node
        self._goodbye = goodbye

    def prepare(self, now: int) -> int:
        """Let the clients have their locks kept, if there is a keep time. Return until when that may take."""
        node = self._node
        # A node that has just started may still complete a primary view, whose members must then hear of its stop.
        is_starting = node.replica.primary is None and bool(node.host.config.timing.keep or node.saving.table)
        if (node.replica.keep.setting or is_starting) and not node.graceful_stop.deadline:
            node.graceful_stop.begin(now + max(PREPARE_LIMIT_US, node.host.config.timing.lease))
            node.replica.backlog.add_input(self._begin_stop)
        return node.graceful_stop.deadline

    def _begin_stop(self) -> None:
        node = self._node
        node.cached.forbid_uses(b"")  # first: a client that is ready must not take a cached lock again
        node.graceful_stop.wait_for(node.kept.watching)
        node.kept.stopping = True
        node.kept.tell()
        node.saving.stopping()  # before the pause that this stop may begin
        node.full_stop.begin()
        node.replica.backlog.start(node.drain.stop())

    def is_prepared(self) -> bool:
        """True if the node need not wait any longer for its clients, or for the other members."""
        node = self._node
        has_begun = node.kept.stopping or not node.graceful_stop.deadline  # the backlog may delay ``_begin_stop``
        return node.graceful_stop.is_prepared() and has_begun and node.full_stop.lets_leave()

    def waits_until(self) -> int:
        """Return until when the node may have to wait for holders, or for the other members.

        The core asks again when its patience ends. It would never shorten a long extension, even without a need.
        """
        node = self._node
        for_members = min(node.host.now, node.graceful_stop.deadline) if self._is_needed_by_members() else 0
        return max(self._goodbye.holders_until, for_members)

    def may_leave(self) -> bool:
        """True if the node need not wait any longer for its goodbye, or for the other members."""
        return self._goodbye.may_leave() and not self._is_needed_by_members()

    def _is_needed_by_members(self) -> bool:
        node = self._node
        return not node.full_stop.lets_leave() or node.full_stop.awaits_goodbyes()
