"""Finds the time zones of periodic jobs. The libraries are imported late, because a job in UTC needs none."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, tzinfo

from dlm.errors import InvalidRequest

#: A name that fits into a record. The file ``localtime`` of some databases means another zone on each host.
_NAME = re.compile(r"(?!localtime$)[A-Za-z][A-Za-z0-9/_+-]{0,63}")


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
    import tzlocal

    try:
        zone = named(tzlocal.reload_localzone())  # its cache would miss a call of ``time.tzset``
    except (LookupError, OSError, ValueError, Warning):  # a warning is raised if the program has asked for that
        pass
    else:
        # The name is wrong in a container that has the host's /etc/localtime mounted over the target of its link.
        now = datetime.now(zone)
        if now.utcoffset() == now.astimezone().utcoffset():
            return zone
    raise InvalidRequest(
        "a new daily job follows this host's time zone, but its name cannot be determined. "
        "Name a zone such as Europe/Berlin or UTC with tz=, or with --tz for dlm run",
        code="time_zone",
    )
