"""Whether a periodic job is due, and the record of its last successful run. Times are µs since the Unix epoch.

Periods are fixed intervals of the clock, not intervals since the last run. Hosts whose schedulers fire at 02:00
by their own clocks therefore agree on the period, even if their clocks differ, and a late run delays no later one.
The record holds a time instead of the number of a period, so it keeps its meaning when the period is changed.

Periods of whole days are intervals of the local time in a zone, because schedulers fire by local time: when summer
time begins, two daily starts are only 23 hours apart, and can fall into one day of UTC.

A record is ``ran TIME [(unfinished)] [tz=ZONE] REMARK``. Its time is always in UTC, and without a zone its periods
are too. Release 0.7.0 ignores the zone as part of the remark, and omits it when it records a run.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, tzinfo
from typing import NamedTuple

RECORD_SIZE = 31  #: bytes of a record up to the end of its time
#: Marks a run that was recorded before it started. Programs that ignore remarks see a completed run.
UNFINISHED = "(unfinished)"
LONGEST_S = 366 * 86_400
DAY_US = 86_400_000_000
LEAST_TOLERANCE_US = 60_000_000  #: a smaller clock difference is never reported as an error

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_ZONE = re.compile(rb"(?: %b)? tz=([^ ]+)" % re.escape(UNFINISHED).encode())


class Periods(NamedTuple):
    """Consecutive intervals of ``length``, one of which begins ``offset`` after 1970-01-01 00:00 in ``zone``."""

    length: int
    offset: int = 0
    zone: tzinfo | None = None  #: ``None`` if the program has not chosen one; that counts as UTC here

    @classmethod
    def of(cls, period: float | timedelta, offset: float | timedelta = 0, zone: tzinfo | None = None) -> Periods:
        """Convert a program's arguments, in seconds. Raises ``TypeError`` or ``ValueError``."""
        length_s, offset_s = _seconds("period", period), _seconds("offset", offset)
        if not 0.001 <= length_s <= LONGEST_S:
            raise ValueError(f"the period must be from 1 ms to 366 days, not {length_s} s")
        if not 0 <= offset_s < length_s:
            raise ValueError(f"the offset must be at least 0 and less than the period, not {offset_s} s")
        periods = cls(round(length_s * 1e6), round(offset_s * 1e6), zone)
        if zone is not None and not periods.are_days:
            raise ValueError(f"a time zone needs a period of whole days, not {length_s} s")
        return periods

    @property
    def are_days(self) -> bool:
        """True if the length is a whole number of days."""
        return self.length % DAY_US == 0

    def number_of(self, time: int) -> int:
        """Return the number of the period that contains ``time``. A date has the same number in all zones."""
        local = as_datetime(time).astimezone(self.zone or UTC)
        number = ((local.replace(tzinfo=UTC) - _EPOCH) // _MICROSECOND - self.offset) // self.length
        # If the clocks are set back across a boundary, the period that has begun continues.
        return number + 1 if local.fold and self._start(number + 1) <= as_datetime(time) else number

    def start_of(self, time: int) -> datetime:
        """Return the local time at which the period of ``time`` begins, even if the clocks skip that time."""
        return self._start(self.number_of(time))

    def _start(self, number: int) -> datetime:
        return as_datetime(number * self.length + self.offset).replace(tzinfo=self.zone or UTC)

    def is_due(self, last_run: int | None, started: int) -> bool:
        """True if an attempt at ``started`` falls into a later period than the last successful one."""
        return last_run is None or self.number_of(last_run) < self.number_of(started)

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


def encode_record(started: int, zone: str = "UTC", unfinished: bool = False) -> bytes:
    """Return the value block for a run. A space and a remark for people may follow."""
    mark, zone_field = f" {UNFINISHED}" if unfinished else "", "" if zone == "UTC" else f" tz={zone}"
    return f"ran {time_text(started)}{mark}{zone_field}".encode()


def zone_in(value: bytes) -> str:
    """Return the name of the zone in a record."""
    found = _ZONE.match(value, RECORD_SIZE)
    return found[1].decode("ascii", "replace") if found else "UTC"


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
