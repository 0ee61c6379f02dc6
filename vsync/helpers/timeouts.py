"""Time-outs that programs give to calls that wait."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from datetime import timedelta
from typing import SupportsFloat

MAX_SECONDS = int(threading.TIMEOUT_MAX)  #: 292 years; Python cannot wait for a longer time


def seconds_to_wait(timeout: SupportsFloat | timedelta | None) -> float | None:
    """Return a time-out that every wait takes. A negative one is over; one above ``MAX_SECONDS`` is no limit.

    Raises ``ValueError`` for NaN, and ``TypeError`` for what is no time.
    """
    if timeout is None:
        return None
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    if not hasattr(timeout, "__float__"):
        raise TypeError(f"timeout must be None, a number of seconds or a timedelta, not {timeout!r}")
    seconds = timeout if isinstance(timeout, int) else float(timeout)
    if seconds != seconds:
        raise ValueError("timeout must be None, 0 or a number of seconds, not nan")
    return None if seconds > MAX_SECONDS else max(seconds, 0)


def countdown(
    timeout: SupportsFloat | timedelta | None, clock: Callable[[], float] = time.monotonic
) -> Callable[[], float | None]:
    """Return a function that tells how much of a timeout is left, for a call that waits several times."""
    seconds, began = seconds_to_wait(timeout), clock()
    return lambda: None if seconds is None else max(began + seconds - clock(), 0)
