"""Whether a periodic job is due, and the record of its last successful run. Times are µs since the Unix epoch.

Periods are fixed intervals of the clock, not intervals since the last run. Hosts whose schedulers fire at 02:00
by their own clocks therefore agree on the period, even if their clocks differ, and a late run delays no later one.
The record holds a time instead of the number of a period, so it keeps its meaning when the period is changed.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

RECORD_SIZE = 31  #: bytes of a record without its remark
#: Begins the remark of a run that was recorded before it started. Programs that ignore remarks see a completed run.
UNFINISHED = "(unfinished)"
LONGEST_S = 366 * 86_400
LEAST_TOLERANCE_US = 60_000_000  #: a smaller clock difference is never reported as an error

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


class Periods(NamedTuple):
    """Consecutive intervals of ``length``, one of which begins ``offset`` after the epoch."""

    length: int
    offset: int = 0

    @classmethod
    def of(cls, period: float | timedelta, offset: float | timedelta = 0) -> Periods:
        """Convert a program's arguments, in seconds. Raises ``TypeError`` or ``ValueError``."""
        length_s, offset_s = _seconds("period", period), _seconds("offset", offset)
        if not 0.001 <= length_s <= LONGEST_S:
            raise ValueError(f"the period must be from 1 ms to 366 days, not {length_s} s")
        if not 0 <= offset_s < length_s:
            raise ValueError(f"the offset must be at least 0 and less than the period, not {offset_s} s")
        return cls(round(length_s * 1e6), round(offset_s * 1e6))

    def start_of(self, time: int) -> int:
        """Return when the period begins that contains ``time``."""
        return time - (time - self.offset) % self.length

    def is_due(self, last_run: int | None, started: int) -> bool:
        """True if an attempt at ``started`` falls into a later period than the last successful one."""
        return last_run is None or last_run < self.start_of(started)

    def is_overdue(self, other: int, started: int, now: int) -> bool:
        """True if a run that was attempted at ``other`` is no reason to skip the attempt at ``started``.

        That is so if the run belongs to an earlier period, or has lasted for a whole one. A host whose clock is
        slightly ahead starts this period's run before the boundary, so a small head start does not count.
        """
        has_head_start = started - other > min(LEAST_TOLERANCE_US, self.length // 2)
        return (has_head_start and self.is_due(other, started)) or now - other >= self.length

    def is_implausible(self, last_run: int, now: int) -> bool:
        """True if the last run lies so far in the future that one of the two clocks must be wrong."""
        return last_run - now > max(self.length, LEAST_TOLERANCE_US)


def _seconds(what: str, value: object) -> float:
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError(f"the {what} must be a number of seconds or a timedelta, not {value!r}")
    return value


def as_datetime(time: int) -> datetime:
    """Return a time in UTC."""
    return _EPOCH + time * _MICROSECOND


def time_text(time: int) -> str:
    """Return a time in ISO 8601, in UTC."""
    return as_datetime(time).isoformat(timespec="microseconds").replace("+00:00", "Z")


def encode_record(started: int, remark: str) -> bytes:
    """Return the value block for a successful run. ``remark`` is for people, and may be truncated."""
    return f"ran {time_text(started)} {remark}".encode()


def is_unfinished(value: bytes) -> bool:
    """True for the record of an at-most-once run that is in progress or has failed."""
    return value[RECORD_SIZE:].lstrip().startswith(UNFINISHED.encode())


def decode_record(value: bytes) -> int | None:
    """Return the time in a value block, or ``None`` if it is empty. Raises ``ValueError`` for other contents."""
    if not value:
        return None
    if not (found := re.match(rb"ran ([-\d]{10}T[:.\d]{15}Z)", value)):
        raise ValueError("not the record of a run")
    return (datetime.fromisoformat(found[1].decode()) - _EPOCH) // _MICROSECOND
