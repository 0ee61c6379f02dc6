"""What the programs of one host may take of their node, with a share for each user. Pure; see docs/limits.md.

Each node counts its own clients only, so nodes need not agree about these numbers. *Operators* are root and the
user that the daemon runs as (``Host.owner``).
"""

from __future__ import annotations

from dataclasses import dataclass

from vsync.errors import RequestFailed

__all__ = [
    "CONNECTIONS", "FREE_REQUESTS", "GREETING_S", "GROUPS", "KEPT_CONNECTIONS", "LOCKS", "LOCK_MEMORY",
    "LOCK_WATCHES", "MEMORY", "MEMORY_PERCENTS", "MEMORY_RELIEF", "MESSAGES", "MESSAGE_BYTES", "POSTPONED",
    "READ_AHEAD", "REQUESTS", "SLOW_S", "WATCHES", "Limit", "MemoryUse", "Shares", "account_of", "notable_percent",
    "user_of",
]  # fmt: skip


@dataclass(frozen=True, slots=True)
class Limit:
    """How many of one thing there may be at a node."""

    what: str  #: in the plural, for refusals
    user: int  #: the share of one user who is no operator
    node: int  #: of all those users together


CONNECTIONS = Limit("connections", 4096, 7000)
LOCKS = Limit("locks", 4_000_000, 10_000_000)
LOCK_MEMORY = Limit("bytes of lock memory", 8 << 30, 20 << 30)  #: ``LOCKS`` ordinary locks fit
REQUESTS = Limit("waiting requests", 250_000, 1_000_000)
GROUPS = Limit("bytes of group memberships", 700_000, 1_000_000)  #: all of a node must fit into one message
WATCHES = Limit("group watches", 50_000, 100_000)
LOCK_WATCHES = Limit("watches of elections, registries and shards", 10_000, 50_000)
MEMORY = Limit("bytes in the buffers of slow connections", 256 << 20, 1 << 30)

#: The defaults of the table ``[states]``: MiB of one replicated state, and MiB and number of those of one user.
STATE_SETTINGS = {"state_mb": 100, "user_mb": 1000, "user_states": 1000}
MOST_OF_STATES = {"state_mb": 2000, "user_mb": 1_000_000, "user_states": 100_000}  #: their highest values
STATES_PREFIX = "states."  #: of their keys in ``vsync config``
MESSAGES = 256  #: of one user, operators too, that wait for the token; beyond that its sending sessions wait ..
MESSAGE_BYTES = 4 << 20  #: .. and beyond so many bytes in them
POSTPONED = 256  #: requests of one user, operators too, behind a long event; beyond that its sessions wait
READ_AHEAD = 16 << 20  #: bytes of one user's waiting remote requests, which requests for the lease overtake
KEPT_CONNECTIONS = 1000  #: beyond ``CONNECTIONS.node``, for operators
FREE_REQUESTS = 16  #: waiting requests that each session may have beside its user's share
GREETING_S = 5  #: a connection that has not sent its greeting by then is closed
SLOW_S = 2  #: a connection is slow if its buffers have not been empty for so long
#: Of a daemon's memory limit. From the first on the largest user gets no new locks, from the second no large user.
#: Larger value blocks are refused to large users, and then to all. The rest is for what is never refused: kept
#: locks, small values, transfers and the saved table.
MEMORY_PERCENTS = 70, 80
MEMORY_RELIEF = 5  #: a threshold applies until the use is so many percentage points below it


@dataclass(frozen=True, slots=True)
class MemoryUse:
    """The measured memory of the member that is nearest to its limit. Every member stores every lock name."""

    node: int
    percent: int  #: of its limit
    limit: int  #: in bytes


def notable_percent(used: int, limit: int) -> int:
    """Return how much of a memory limit is used; 0 if there is no limit, or no threshold is near."""
    percent = min(100 * used // limit, 100) if limit else 0
    return percent if percent >= MEMORY_PERCENTS[0] - MEMORY_RELIEF else 0


def account_of(uid: int, operator_key: bool | None, owner: int) -> int:
    """Return the *account* under which ``Shares`` counts a session. It is the user id, with one exception.

    An ordinary client key may happen to have the id of the daemon's user, who has no quota. It gets the negated id.
    """
    return -uid if operator_key is False and uid == owner else uid


def user_of(account: int) -> int:
    """Reverse ``account_of``."""
    return abs(account)


class Shares:
    """Counts what each user has of one limit. Operators are not counted, so no user can keep them out."""

    __slots__ = ("_operators", "limit", "total", "used")

    def __init__(self, limit: Limit, owner: int) -> None:
        self.limit = limit
        self.used: dict[int, int] = {}  #: by account; no entry is 0
        self.total = 0
        self._operators = (0, owner)

    def counts(self, account: int) -> bool:
        """False for an operator."""
        return account not in self._operators

    def refusal(self, account: int, count: int = 1) -> str:
        """Return why this user may not have ``count`` more; nothing if there is room."""
        limit = self.limit
        if account in self._operators:
            return ""
        if self.used.get(account, 0) + count > limit.user:
            return (
                f"user {user_of(account)} may have at most {limit.user} {limit.what} at this node (docs/limits.md)"
            )
        if self.total + count > limit.node:
            return f"all users together may have at most {limit.node} {limit.what} at this node (docs/limits.md)"
        return ""

    def check(self, account: int, count: int = 1) -> None:
        """Raise ``RequestFailed`` with the code ``too_many`` if this user may not have ``count`` more."""
        if why := self.refusal(account, count):
            raise RequestFailed("too_many", why)

    def add(self, account: int, count: int = 1) -> None:
        """The user has ``count`` more, or fewer if it is negative."""
        if account not in self._operators:
            self.total += count
            if used := self.used.pop(account, 0) + count:
                self.used[account] = used
