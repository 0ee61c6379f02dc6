"""The arguments ``keep`` and ``max_hold``."""

from __future__ import annotations

from datetime import timedelta

from vsync.flows.deadline import Timeout, checked_timeout
from vsync.helpers.timeouts import MAX_SECONDS

Keep = bool | float | timedelta | None  #: see ``dlm.Client``


def checked_max_hold(max_hold: Timeout, argument: str = "max_hold") -> float | None:
    """Return a hold limit in seconds, or ``None``. Raises ``ValueError`` or ``TypeError``."""
    if max_hold is None:
        return None
    text = f"{argument} must be None, or a time above 0 and up to {MAX_SECONDS} seconds, not {max_hold!r}"
    if isinstance(max_hold, bool):
        raise TypeError(text)
    try:
        seconds = checked_timeout(max_hold)
    except (TypeError, ValueError) as error:
        raise type(error)(text) from None
    if seconds == 0:
        raise ValueError(text)
    return seconds


def checked_keep(keep: Keep) -> bool | float | None:
    """Return the argument ``keep`` with a time in seconds. Raises ``TypeError`` or ``ValueError``."""
    if keep is None or isinstance(keep, bool):
        return keep
    try:
        seconds = checked_timeout(keep)
    except (TypeError, ValueError) as error:
        raise type(error)(f"keep must be None, True, False or a number of seconds, not {keep!r}") from None
    return True if seconds is None else seconds or False
