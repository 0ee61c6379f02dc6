"""What a replica tells the logger ``vsync``: when its copy is not current, and when it ends."""

from __future__ import annotations

import logging
from collections.abc import Callable

from vsync.replicas.member import Member

QUIET_S = 2.0  #: a copy that is current again within this time, as after a view change, is not worth a line


class ReplicaLog:
    """Logs each interruption once."""

    def __init__(self, name: str, member: Member, log: Callable[[int, str], None]) -> None:
        self.due: float | None = None  #: when an interruption that still lasts is logged
        self._name, self._member, self._log = name, member, log
        self._was_current = self._warned = False

    def update(self, now: float) -> None:
        """Log what has changed at the member."""
        member = self._member
        if member.link.notices:
            self._log_notices()
        if member.current:
            if self._warned:
                self._write(logging.INFO, "is current again")
            self._was_current, self._warned, self.due = True, False, None
        elif self._was_current and not self._warned:
            self.due = self.due or now + QUIET_S
            if now >= self.due:
                self.not_current(member.waits_for())

    def not_current(self, why: str) -> None:
        """Log an interruption without delay."""
        if not self._warned:
            self._warned, self.due = True, None
            self._write(logging.WARNING, f"is not current: {why}")

    def still_disconnected(self, why: str) -> None:
        """Log that the daemon stays away."""
        self._write(logging.WARNING, f"is still trying to reconnect: {why}")

    def closed(self, has_unconfirmed_writes: bool) -> None:
        """Log that the program has closed the replica."""
        if has_unconfirmed_writes:
            self._write(logging.WARNING, "is closed, but some of its writes were not confirmed")
        else:
            self._write(logging.INFO, "is closed")

    def supersedes(self) -> None:
        """Log that it takes the place of an earlier replica."""
        self._write(
            logging.WARNING, "supersedes an earlier replica that had lost its connection and was not closed"
        )

    def ended(self, level: int, cause: BaseException) -> None:
        """Log any other end."""
        self._log_notices()
        self._write(level, f"has stopped: {type(cause).__name__}: {cause}")

    def _log_notices(self) -> None:
        while self._member.link.notices:
            self._log(*self._member.link.notices.popleft())

    def _write(self, level: int, text: str) -> None:
        self._log(level, f"the replica of {self._name!r} {text}")
