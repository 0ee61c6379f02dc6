"""The timers of the ring. A configuration file sets them in ``[timing]``, in milliseconds."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

__all__ = ["KEEP_LEASES", "Timing", "default_keep", "limits_ms"]

KEEP_LEASES = 5  #: the default keep time; ``vsync check`` warns below four
_LONGEST_MS = 3_600_000
_BY_LEASE: Any = None  #: stands for the default keep time, which depends on the lease


def limits_ms(key: str) -> tuple[int, int]:
    """Return the lowest and the highest value that people may give a timer such as ``lease_ms``."""
    return (0 if key in ("linger_ms", "keep_ms") else 1), _LONGEST_MS


def default_keep(lease: int) -> int:
    """Return the keep time that goes with a lease. Both are in µs."""
    return min(KEEP_LEASES * lease, 1000 * _LONGEST_MS)


@dataclass(frozen=True, slots=True)
class Timing:
    """The timers of the ring, in microseconds.

    Raises:
        ValueError: The timers are inconsistent. The message names the constraint that is violated.
    """

    token: int = 1_000_000  #: The ring is considered broken if no token arrives for this long.
    token_retransmit: int = 238_000  #: The token is resent if the ring shows no progress for this long.
    hold: int = 180_000  #: How long the representative of an idle ring holds the token.
    join: int = 50_000  #: The interval between JOIN messages while a new ring is forming.
    consensus: int = 400_000  #: A node that has not agreed on the new membership within this time is excluded.
    merge: int = 200_000  #: The interval between probes of configured nodes that are outside the ring.
    #: How long locks remain valid after the last proof that all members heard from this node.
    lease: int = 2_000_000
    linger: int = 4_000  #: How long a member holds the token when it is the only sender. 0 disables this.
    #: The keep time, for which a kept lock remains valid beyond its lease. The default is five leases, and 0
    #: disables kept locks. The field is omitted from ``repr``, because flight recordings contain digests of that.
    keep: int = field(default=_BY_LEASE, repr=False)

    def __post_init__(self) -> None:
        if self.keep is _BY_LEASE:
            object.__setattr__(self, "keep", default_keep(self.lease))
        rules = [
            (self.hold < self.token_retransmit, "hold must be smaller than token_retransmit"),
            (self.token_retransmit * 2 < self.token, "token_retransmit must be below half of token"),
            (self.join * 2 <= self.consensus, "consensus must be at least twice join"),
            (0 <= self.linger * 4 <= self.hold, "linger must be at most a quarter of hold"),
            (self.hold * 4 <= self.lease, "hold must be at most a quarter of lease"),
            (self.token + self.consensus < self.lease, "lease must exceed token + consensus"),
            (min(self.token, self.hold, self.join, self.merge) > 0, "all timers must be positive"),
            (self.keep >= 0, "keep must not be negative"),
        ]
        for holds, text in rules:
            if not holds:
                raise ValueError(text)

    @property
    def least_lease(self) -> int:
        """The lower bound that the other timers impose on the lease, in microseconds."""
        return max(self.hold * 4, self.token + self.consensus)
