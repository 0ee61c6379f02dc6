"""Decides when a node that is stopping gracefully may leave the ring.

The services send their last messages first. The node then stays until those messages are stable, because a member
that missed one could otherwise not ask for it again, and would treat the departure as a failure.
"""

from __future__ import annotations

from collections.abc import Sequence

from vsync.ring import Engine
from vsync.ring.states import OPERATIONAL, State
from vsync.service import Service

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
        self._extend_deadline()

    def is_overdue(self, now: int) -> bool:
        """True if the node must leave although it is not ready. A later view may give a service more to do."""
        if now >= self.deadline:
            self._extend_deadline()
        return now >= self.deadline

    def _extend_deadline(self) -> None:
        self.deadline = max(
            self.deadline, *(service.waits_to_leave() + LEAVE_PATIENCE for service in self._services)
        )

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
        if not self.services_are_done() or self._is_between_views():
            return False
        if self._awaited_seq is None:  # later messages of clients must not prolong the wait
            self._awaited_seq = self._last_own_seq
        is_in_flight = self._engine.state is OPERATIONAL and self._engine.ring.stable < self._awaited_seq
        return not is_in_flight

    def _is_between_views(self) -> bool:
        """True if the node has stored a pending view that other members may install.

        After a restart that view would count as the newest, and make all saved lock tables look outdated (M19).
        """
        engine = self._engine
        is_forming = engine.state in (State.COMMIT, State.RECOVERY)
        return bool(engine.config.timing.keep) and (is_forming or bool(engine.recovered))
