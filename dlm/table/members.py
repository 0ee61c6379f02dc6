"""The membership of a node in the lock table.

The locks of a member that has died or left are dropped by ``Table.removing_members`` in ``table.py``.
"""

from __future__ import annotations

from typing import Any

from vsync.types.views import RingId


class Membership:
    """One uninterrupted membership of a node, and the serial number of its last applied message.

    It begins with the view ``ring`` and ends when the node restarts, says goodbye or does not continue in a view.
    A message counts only within the membership in which it was sent.
    """

    __slots__ = ("incarnation", "node", "ring", "said_goodbye", "serial")

    def __init__(self, node: int, incarnation: int, ring: RingId, serial: int = 0, gone: bool = False) -> None:
        self.node = node
        self.incarnation = incarnation
        self.ring = ring
        self.serial = serial
        self.said_goodbye = gone

    def encode(self) -> tuple[Any, ...]:
        """Return a msgpack-able tuple."""
        return self.node, self.incarnation, tuple(self.ring), self.serial, self.said_goodbye

    @classmethod
    def decode(cls, row: tuple[Any, ...]) -> Membership:
        """The inverse of ``encode``."""
        node, incarnation, ring, serial, gone = row
        return cls(node, incarnation, RingId(*ring), serial, gone)
