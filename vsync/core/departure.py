"""Decides when a node that is stopping gracefully may leave the ring.

The services send their last messages first. The node then stays until those messages are stable, because a member
that missed one could otherwise not ask for it again, and would treat the departure as a failure.
"""

from __future__ import annotations

from collections.abc import Sequence

from vsync.ring import Engine
from vsync.ring.states import OPERATIONAL
from vsync.service import Service

__all__ = ["Departure"]

LEAVE_PATIENCE = 2_000_000  #: µs that services have for their last messages


class Departure:
    """Exists from the request to leave until the ring is told."""

    def __init__(self, engine: Engine, services: Sequence[Service], now: int) -> None:
        self.deadline = now + LEAVE_PATIENCE  #: when the node leaves, even if it is not ready
        self._engine = engine
        self._services = services
        self._last_own_seq = 0  # the last packet of this node that the current ring has delivered
        self._awaited_seq: int | None = None  # its value at the moment when the services were done

    def notify_services(self, now: int) -> None:
        """Let the services send their last messages. A service may extend the deadline."""
        for service in self._services:
            service.leaving(now)
            self.deadline = max(self.deadline, service.waits_to_leave() + LEAVE_PATIENCE)

    def own_packet_delivered(self, seq: int) -> None:
        """Note a packet that may contain the last message of a service."""
        self._last_own_seq = seq

    def view_installed(self) -> None:
        """Forget the sequence numbers of the previous ring."""
        self._last_own_seq, self._awaited_seq = 0, None

    def services_are_done(self) -> bool:
        """True if no service has anything left to send."""
        return all(service.may_leave() for service in self._services)

    def is_ready(self) -> bool:
        """True if the services are done, and no member can still ask for their last messages.

        A view change cancels the wait for the members, because the next view would admit this node again.
        """
        if not self.services_are_done():
            return False
        if self._awaited_seq is None:  # later messages of clients must not prolong the wait
            self._awaited_seq = self._last_own_seq
        is_in_flight = self._engine.state is OPERATIONAL and self._engine.ring.stable < self._awaited_seq
        return not is_in_flight
