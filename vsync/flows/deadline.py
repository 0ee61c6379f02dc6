"""Time-outs, and a deadline that several waits share."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextvars import ContextVar
from datetime import timedelta
from typing import SupportsFloat

from vsync.helpers.timeouts import MAX_SECONDS

Timeout = SupportsFloat | timedelta | None  #: seconds; ``None``: no limit


TRY_PATIENCE_S = 5.0  #: how long a request with a time-out of 0 waits for a daemon that runs
GRACE_S = 1.0  #: how long a reply may take that waits for no other holder

#: The clock of the deadlines that a task makes, in seconds, if its driver does not wait by ``time.monotonic``.
CLOCK: ContextVar[Callable[[], float] | None] = ContextVar("vsync-clock", default=None)


def checked_timeout(timeout: Timeout) -> float | None:
    """Return a time-out in seconds, or ``None``. Raises ``ValueError`` or ``TypeError`` if it is none."""
    if timeout is None:
        return None
    if (type(timeout) is float or type(timeout) is int) and 0 <= timeout <= MAX_SECONDS:
        return timeout
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    if not hasattr(timeout, "__float__"):
        raise TypeError(f"timeout must be None, a number of seconds or a timedelta, not {timeout!r}")
    seconds = timeout if isinstance(timeout, int) else float(timeout)
    if seconds == math.inf:
        return None
    if not 0 <= seconds <= MAX_SECONDS:
        raise ValueError(f"timeout must be None, 0 or a number of seconds up to {MAX_SECONDS}, not {timeout!r}")
    return seconds


class Deadline:
    """``timeout`` seconds from now; ``None``: never. With 0 a call is a *try*: it waits for no other holder."""

    def __init__(self, timeout: Timeout, began: float | None = None) -> None:
        """``began`` replaces the current time, on the same clock."""
        self.timeout = checked_timeout(timeout)
        self._clock = CLOCK.get() or time.monotonic
        self.at = None if self.timeout is None else (began or self._clock()) + self.timeout  #: on that clock

    def rest(self) -> float | None:
        """Return the seconds that are left, at least 0; ``None`` if there is no limit."""
        return None if self.at is None else max(0.0, self.at - self._clock())

    def within(self, seconds: float) -> float:
        """Return the seconds that are left, but at most ``seconds``."""
        rest = self.rest()
        return seconds if rest is None else min(rest, seconds)

    def patient(self) -> Deadline:
        """Return the deadline of a step that waits for no other holder. It has time even if this one is over."""
        least = TRY_PATIENCE_S if self.timeout == 0 else GRACE_S
        return self if self.within(least) == least else Deadline(least)

    def args(self) -> dict[str, int]:
        """Return the argument of a request for the time that is left, which the node counts."""
        return {"timeout_us": max(1, int(self.within(self.timeout) * 1e6))} if self.timeout else {}

    @property
    def over(self) -> bool:
        """True after the deadline."""
        return self.rest() == 0


FOREVER = Deadline(None)
