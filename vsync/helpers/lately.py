"""How long ``vsync check`` names what has happened. Times are in µs."""

from __future__ import annotations

__all__ = ["LATELY_US", "Lately"]

LATELY_US = 300_000_000  #: long enough for a monitoring system to see it


class Lately:
    """Counts events, and forgets them when none has come for that time."""

    def __init__(self) -> None:
        self.last_at = 0
        self._count = 0

    def add(self, now: int) -> None:
        """Count one more."""
        self._count, self.last_at = self.count(now) + 1, now

    def count(self, now: int) -> int:
        """Return how many there were."""
        return self._count if now - self.last_at < LATELY_US else 0
