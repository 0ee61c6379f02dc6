"""The tables ``[group.NAME]`` of the configuration: owners and modes of process groups."""

from __future__ import annotations

import grp
import pwd
import re
from collections.abc import Callable
from typing import Any

from vsync.config.table import Section
from vsync.services.groups.service import NAME_LIMIT


def read_groups(section: Section) -> dict[str, dict[str, int]]:
    """Return the tables with a number for each key. Raises ``ConfigError``."""
    found = {}
    for name, table in section.named():
        if not 0 < len(name.encode()) <= NAME_LIMIT:
            section.fail(name, f"a group name must be 1..{NAME_LIMIT} bytes long")
        mode = table.text("mode", "660" if "group" in table.values else "600")
        if not re.fullmatch("0?[0-7]{3}", mode):
            table.fail("mode", f'{mode!r} is not three octal digits, as in "660"')
        owner, group = (
            _id(table, "owner", "user", pwd.getpwnam, None),
            _id(table, "group", "group", grp.getgrnam, 0),
        )
        table.end()
        found[name] = {"owner": owner, "group": group, "mode": int(mode, 8)}
    return found


def _id(table: Section, key: str, kind: str, entry_of: Callable[[str], Any], default: int | None) -> int:
    if not isinstance(table.values.get(key), str):
        return table.integer(key, 0, (1 << 32) - 2, default)
    name = table.text(key)
    try:
        return int(entry_of(name)[2])
    except (KeyError, ValueError):
        table.fail(key, f"this host has no {kind} {name!r}; to use a numeric id, write it without quotes")
