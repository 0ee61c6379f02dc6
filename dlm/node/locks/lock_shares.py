"""Each user's share of the locks of a node: granted ones, waiting ones, and persistent ones without a session.

Locks are not counted while the whole node has fewer locks than one user may have. Beyond that the sessions are
added up from time to time, and always before a refusal.

Their memory is a running sum. A lock gets its size with its request and keeps it. The size has room for the longest
value block: any lock keeps a block that others write, and writes are not counted.
"""

from __future__ import annotations

from dlm.node.locks.handles import Sessions
from dlm.protocol.arguments import BadArgument
from dlm.table.lockspaces import Space
from vsync.types import limits
from vsync.types.limits import Shares

RECOUNT_US = 100_000
LOCK_BYTES = 900  #: of a packed lock on a private name, with the longest program name
KEY_COPIES = 2  #: in the table and in the packed handle


def lock_size(space: Space, key: bytes) -> int:
    """Return the bytes that a lock takes of its user's share."""
    return LOCK_BYTES + KEY_COPIES * len(key) + space.value_limit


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

    def sizes(self) -> Shares:
        """Return the bytes that each user's locks are charged with."""
        shares = Shares(limits.LOCK_MEMORY, self._owner)
        for counted in self._sessions.counts, self._sessions.orphans:
            for user, used in counted.size_by_user.items():
                shares.add(user, used)
        return shares

    def check_memory(self, uid: int, size: int) -> None:
        """Raise ``BadArgument`` if this user has no room for new locks of this size."""
        if why := self.sizes().refusal(uid, size):
            advice = "release or purge locks, or use a lockspace with a smaller value_limit"
            raise BadArgument(f"{why}; this request needs {size}: {advice}", code="too_many")

    def _recount(self) -> None:
        self._shares = Shares(limits.LOCKS, self._owner)
        for session in self._sessions.values():
            self._shares.add(session.account, len(session.handles))
        for uid, count in self._sessions.orphans.by_user.items():
            self._shares.add(uid, count)
