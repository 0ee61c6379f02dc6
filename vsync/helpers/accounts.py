"""The users and groups that a command line names."""

from __future__ import annotations

import grp
import pwd

from vsync.errors import ConfigError
from vsync.helpers.text import quoted


def user_and_group(user: str, group: str | None) -> tuple[int, int]:
    """Return the ids for names or numbers. Without a group, take the user's own. Raises ``ConfigError``."""
    try:
        uid = int(user) if _is_id(user) else pwd.getpwnam(user).pw_uid
    except (KeyError, ValueError):
        raise ConfigError(
            f"there is no user {user!r} on this host; specify an existing user, or a numeric id below 2**31"
        ) from None
    try:
        if group is None:
            return uid, pwd.getpwuid(uid).pw_gid
        return uid, int(group) if _is_id(group) else grp.getgrnam(group).gr_gid
    except (KeyError, ValueError):
        if group is None:
            return uid, uid
        raise ConfigError(
            f"there is no group {quoted(group)} on this host; "
            "specify an existing group, or a numeric id below 2**31"
        ) from None


def _is_id(text: str) -> bool:
    return text.isdecimal() and int(text) < 1 << 31
