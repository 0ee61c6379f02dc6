"""A member's place in its group, which all parts of the protocol share."""

from __future__ import annotations

from collections import deque
from typing import Any

from vsync.client.events import View
from vsync.client.membership import Membership
from vsync.replication.messages import encode
from vsync.replication.peers import Peers

NOTICES_KEPT = 100


class Link:
    """``name`` identifies the member. Unlike its session, it stays the same after a reconnection."""

    def __init__(self, group: Membership, name: bytes) -> None:
        self.group = group
        self.name = name
        self.connected = True
        self.view: View | None = None
        self.round = ""
        self.peers = Peers()
        self.notices: deque[tuple[int, str]] = deque(maxlen=NOTICES_KEPT)  #: for the log: level and text
        self.due: float | None = None  #: when the member must act, even without an event

    @property
    def in_primary(self) -> bool:
        """True in a regular view with quorum."""
        view = self.view
        return view is not None and view.primary and not view.transitional

    def send(self, kind: int, *fields: Any, safe: bool = False) -> None:
        """Send a message to all members."""
        self.group.send_buffer.put(encode(kind, *fields), "safe" if safe else "agreed")

    def reached(self, deadline: float, now: float) -> bool:
        """Return whether the deadline has come. If not, the member will act again when it does."""
        if now < deadline:
            self.due = deadline if self.due is None else min(self.due, deadline)
        return now >= deadline
