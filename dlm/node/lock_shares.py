"""Each user's share of the locks of a node: granted ones, waiting ones, and persistent ones without a session.

Nothing is counted while the whole node has fewer locks than one user may have. Beyond that the sessions are added
up from time to time, and always before a refusal. So a release never pays for the limit.
"""

from __future__ import annotations

from dlm.arguments import BadArgument
from dlm.node.handles import Sessions
from vsync import limits
from vsync.limits import Shares

__all__ = ["LockShares"]

RECOUNT_US = 100_000


class LockShares:
    """The locks of each user at the last count, and those that it has asked for since."""

    def __init__(self, sessions: Sessions, owner: int) -> None:
        self._sessions = sessions
        self._owner = owner
        self._shares = Shares(limits.LOCKS, owner)
        self._valid_until = 0

    def take(self, uid: int, count: int, now: int) -> None:
        """Count new locks of a user. Raises ``BadArgument`` if there is no room for them."""
        if now >= self._valid_until or self._shares.refusal(uid, count):
            self._recount()
            self._valid_until = now + RECOUNT_US
            if why := self._shares.refusal(uid, count):
                raise BadArgument(why, code="too_many")
        self._shares.add(uid, count)

    def _recount(self) -> None:
        self._shares = Shares(limits.LOCKS, self._owner)
        for session in self._sessions.values():
            self._shares.add(session.who.uid, len(session.handles))
        for uid, count in self._sessions.orphans.by_user.items():
            self._shares.add(uid, count)
