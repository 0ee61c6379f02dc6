"""Finds the time zones of periodic jobs. The libraries are imported late, because a job in UTC needs none."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo

from dlm.errors import InvalidRequest

#: A name that fits into a record. The file ``localtime`` of some databases means another zone on each host.
_NAME = re.compile(r"(?!localtime$)[A-Za-z][A-Za-z0-9/_+-]{0,63}")
_YEAR_S = 366 * 86_400


def named(zone: str | tzinfo) -> tzinfo:
    """Return the zone of the IANA database with this name. Raises ``TypeError`` or ``ValueError``."""
    if not isinstance(zone, str | tzinfo):
        raise TypeError(f"the time zone must be a name such as 'Europe/Berlin' or a ZoneInfo, not {zone!r}")
    name = str(zone)
    if name in ("UTC", "Etc/UTC"):
        return UTC
    import zoneinfo

    try:
        if _NAME.fullmatch(name):
            return zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, OSError, ValueError):  # also a directory, or another kind of file
        pass
    raise ValueError(f"unknown time zone {name[:64]!r}: use a name such as 'Europe/Berlin' or 'UTC'")


def of_host() -> tzinfo:
    """Return the zone of this process's local time, by which cron starts jobs. Raises ``InvalidRequest``."""
    if time.timezone == time.altzone == 0:  # also a container without any configuration or database
        return UTC
    hours = range(now := int(time.time()), now + _YEAR_S, 3600)
    for name in _candidates():
        with suppress(ValueError):
            zone = named(name)
            if all(_offset_s(zone, hour) == time.localtime(hour).tm_gmtoff for hour in hours):
                return zone
    raise InvalidRequest(
        "a new daily job follows this host's time zone, but no known zone has its local time. "
        "Name a zone such as Europe/Berlin or UTC with tz=, or with --tz for dlm run",
        code="time_zone",
    )


def _candidates() -> Iterator[str]:
    """Yield the name of the host's zone, and then all others.

    The zone has no name if ``TZ`` holds rules or ``/etc/localtime`` is a copy. The name is wrong if a container
    has the host's file mounted over the target of its link. Any zone with the same local time has the same days.
    """
    import zoneinfo

    import tzlocal

    with suppress(LookupError, OSError, ValueError, Warning):  # a program can turn warnings into exceptions
        yield str(tzlocal.reload_localzone())  # its cache would miss a call of ``time.tzset``
    # Fixed offsets come first, because no government changes them.
    yield from sorted(zoneinfo.available_timezones(), key=lambda name: (not name.startswith("Etc/"), name))


def _offset_s(zone: tzinfo, moment: int) -> float:
    return (datetime.fromtimestamp(moment, zone).utcoffset() or timedelta()).total_seconds()
