"""Reacts when another node reports that this node's incarnation is too low.

The higher incarnation is always stored for the next start. The running process adopts it only if it has not been
in a primary view, because the state of its services would otherwise refer to the previous member.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from vsync.core.outputs import StoreIncarnation
from vsync.quorum.own_flags import OwnFlags
from vsync.ring import Engine
from vsync.ring.outputs import Outdated
from vsync.types.views import Member

#: How often a process may raise its incarnation. Without a limit, two with one node id would never stop.
NEW_INCARNATIONS = 3


class _Node(Protocol):
    me: Member
    engine: Engine
    own_flags: OwnFlags

    def event(self, name: str, **fields: Any) -> None: ...


class Incarnations:
    """``store`` queues an output of the core, and ``drain`` lets the core handle the outputs of its engine."""

    def __init__(
        self, node: _Node, store: Callable[[StoreIncarnation], None], drain: Callable[[int], None]
    ) -> None:
        self._node = node
        self._store = store
        self._drain = drain
        self._stored = node.me.incarnation
        self._raises_left = NEW_INCARNATIONS

    def on_outdated(self, outdated: Outdated, now: int) -> None:
        """Adopt a higher incarnation, or leave that to the next start."""
        node = self._node
        if outdated.incarnation <= self._stored:
            return
        self._stored = outdated.incarnation
        self._store(StoreIncarnation(outdated.incarnation))
        if self._may_raise():
            node.engine.isolate(now)
            self._drain(now)  # may install a pending view, which is primary
        if self._may_raise() and node.engine.isolated:
            self._raise(outdated, now)
        else:
            remedy = f"if another process runs as node {node.me.node}, stop it; then restart this one"
            node.event("incarnation_too_low", told_by=outdated.told_by, remedy=remedy)

    def _may_raise(self) -> bool:
        return self._node.own_flags.waiting and self._raises_left > 0

    def _raise(self, outdated: Outdated, now: int) -> None:
        """Look for the other nodes again, as a new member. Sessions and their requests are kept."""
        node = self._node
        self._raises_left -= 1
        node.engine.take_incarnation(outdated.incarnation)
        old, node.me = node.me.incarnation, node.engine.me
        why = "the clock was ahead at an earlier start that no state directory records, or two nodes use this id"
        node.event("incarnation_raised", old=old, new=node.me.incarnation, told_by=outdated.told_by, why=why)
        node.engine.start(now)
        self._drain(now)
