"""What the programs of one host may take of their node, with a share for each user. Pure; see docs/limits.md.

Each node counts its own clients only, so nodes need not agree about these numbers. *Operators* are root and the
user that the daemon runs as (``Host.owner``).
"""

from __future__ import annotations

from dataclasses import dataclass

from vsync.errors import RequestFailed

__all__ = ["CONNECTIONS", "GROUPS", "LOCKS", "REQUESTS", "WATCHES", "Limit", "Shares"]


@dataclass(frozen=True, slots=True)
class Limit:
    """How many of one thing there may be at a node."""

    what: str  #: in the plural, for refusals
    user: int  #: the share of one user who is no operator
    node: int  #: of all those users together


CONNECTIONS = Limit("connections", 4096, 7000)
LOCKS = Limit("locks", 4_000_000, 10_000_000)
REQUESTS = Limit("waiting requests", 1_000_000, 2_000_000)
GROUPS = Limit("group memberships", 50_000, 100_000)
WATCHES = Limit("group watches", 50_000, 100_000)


class Shares:
    """Counts what each user has of one limit. Operators are not counted, so no user can keep them out."""

    __slots__ = ("_operators", "limit", "total", "used")

    def __init__(self, limit: Limit, owner: int) -> None:
        self.limit = limit
        self.used: dict[int, int] = {}  #: by user id; no entry is 0
        self.total = 0
        self._operators = (0, owner)

    def refusal(self, uid: int, count: int = 1) -> str:
        """Return why this user may not have ``count`` more; nothing if there is room."""
        limit = self.limit
        if uid in self._operators:
            return ""
        if self.used.get(uid, 0) + count > limit.user:
            return f"user {uid} may have at most {limit.user} {limit.what} at this node (docs/limits.md)"
        if self.total + count > limit.node:
            return f"all users together may have at most {limit.node} {limit.what} at this node (docs/limits.md)"
        return ""

    def check(self, uid: int, count: int = 1) -> None:
        """Raise ``RequestFailed`` with the code ``too_many`` if this user may not have ``count`` more."""
        if why := self.refusal(uid, count):
            raise RequestFailed("too_many", why)

    def add(self, uid: int, count: int = 1) -> None:
        """The user has ``count`` more, or fewer if it is negative."""
        if uid not in self._operators:
            self.total += count
            if used := self.used.pop(uid, 0) + count:
                self.used[uid] = used
